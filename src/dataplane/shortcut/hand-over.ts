/**
 * Gives connections of the shortcut their conntrack entries, in the client's direction, and deletes their records. The rules
 * then treat them as if conntrack had seen their SYN.
 */
import type { ConntrackEditor } from '../../linux/netlink/conntrack/conntrack-editor.ts';
import { RECORD, STATE } from './layout.ts';
import { monotonicMs, Recorded, type Tables } from './tables.ts';

/** Conntrack's default timeouts. The connection's next packet sets the host's own. */
export const TIMEOUT_SECONDS = { synSent: 120, halfClosed: 120, established: 432_000 } as const;
/** How long a record may be without a packet. Conntrack then takes the connection, and ends it in its own time. */
const IDLE_MS_MAX = { unfinished: 120_000, established: 3_600_000 } as const;

export type Conntrack = Pick<ConntrackEditor, 'replace' | 'delete'>;

/** Hands over the chosen open connections, the most recently used first. Throws a NetlinkError or a BpfError. */
export function handOver(
  tables: Tables,
  conntrack: Conntrack,
  isChosen: (record: Recorded) => boolean,
): void {
  const chosen = [...tables.list(tables.open).filter(isChosen)].sort((a, b) => b.seenAtMs - a.seenAtMs);
  for (const record of chosen) {
    // The entry comes first, so that no packet finds neither. The connection may move on in between.
    writeEntry(conntrack, record);
    const last = new Recorded(record.key, Buffer.alloc(RECORD.bytes));
    if (!tables.open.take(last.key, last.value)) conntrack.delete(record.fromClient);
    else if (last.state !== record.state) writeEntry(conntrack, last);
  }
}

/** Whether a connection has left the shortcut, or has been idle for too long. */
export function isDue({ hasLeft, state, isHalfClosed, seenAtMs }: Recorded): boolean {
  const idleMsMax = state === STATE.open && !isHalfClosed ? IDLE_MS_MAX.established : IDLE_MS_MAX.unfinished;
  return hasLeft || monotonicMs() - seenAtMs > idleMsMax;
}

/** Replaces any entry with the tuple: that is an earlier connection's, or was picked up, perhaps in the wrong direction. */
function writeEntry(conntrack: Conntrack, { fromClient, state, isHalfClosed }: Recorded): void {
  if (state === STATE.synSent) conntrack.replace(fromClient, 'synSent', TIMEOUT_SECONDS.synSent);
  else if (state !== STATE.open) conntrack.delete(fromClient);
  else
    conntrack.replace(
      fromClient,
      'established',
      TIMEOUT_SECONDS[isHalfClosed ? 'halfClosed' : 'established'],
    );
}

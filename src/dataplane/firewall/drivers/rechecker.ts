/**
 * Applies the rules that see only a connection's first packet to connections that began while those rules
 * were missing. After a flush, tables are restored one by one, and the first turns conntrack on. So once a
 * table is rewritten, the conntrack entries that match its `rechecks` are deleted, and each connection's next
 * packet is checked as a first packet.
 */

import { Worker } from '../../../lib/async/worker.ts';
import { messageOf } from '../../../lib/errors.ts';
import type { Log } from '../../../lib/logging/log.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import type { Recheck } from '../../../linux/firewall/nft/nft-description.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  IP_PROTOCOL,
  isTranslated,
  type Tuple,
} from '../../../linux/netlink/conntrack/conntrack.ts';
import { AGENT_PROBES } from '../../../linux/probes/probe-routing.ts';
import type { System } from '../../../linux/system.ts';
import { isFromClient, type SocketsByAddress } from '../mid-stream/client-evidence.ts';
import type { LocalSockets } from '../mid-stream/local-sockets.ts';

/** The delay before conntrack is read, so that one read serves all tables that are restored together. */
const DELAY_MS = 250;
const RETRY_MS = 30_000;
/** The most connections whose sockets are looked up to tell client from server. Beyond that, port numbers decide. */
const CONNECTIONS_MAX = 65_536;
const NO_SOCKETS: SocketsByAddress = new Map();

type Conntrack = Pick<System, 'scanConntrack' | 'deleteConntrackEntries'>;

export class Rechecker {
  readonly #system: Conntrack;
  readonly #sockets: Pick<LocalSockets, 'read'>;
  readonly #worker: Worker;
  /** The pending rechecks by their JSON, so that nothing piles up while conntrack cannot be read. */
  readonly #pending = new Map<string, Recheck>();

  constructor(system: Conntrack, sockets: Pick<LocalSockets, 'read'>, log: Pick<Log, 'error'>) {
    this.#system = system;
    this.#sockets = sockets;
    this.#worker = new Worker({
      run: (signal) => this.#run(signal),
      retryMs: RETRY_MS,
      onError: (error) =>
        log.error(
          'data-plane-failed',
          `Cannot check the connections that began while firewall rules were missing: ${messageOf(error)}`,
        ),
    });
  }

  schedule(rechecks: readonly Recheck[]): void {
    for (const recheck of rechecks) this.#pending.set(JSON.stringify(recheck), { ...recheck });
    if (rechecks.length > 0) this.#worker.wake(DELAY_MS);
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  async #run(signal: AbortSignal): Promise<void> {
    const due = new Map(this.#pending);
    const rechecks = [...due.values()];
    if (rechecks.length === 0) return;

    const midStream: Tuple[] = [];
    let hasCandidates = false;
    const collect = (entry: ConntrackEntry): void => {
      hasCandidates ||= isProtectedMidStream(entry, rechecks) || isUnchecked(entry, rechecks, NO_SOCKETS);
      if (midStream.length < CONNECTIONS_MAX && isProtectedMidStream(entry, rechecks))
        midStream.push(entry.original);
    };
    await this.#system.scanConntrack(collect, Number.POSITIVE_INFINITY, signal);

    // A deletion reads the table again, and the kernel walks all its buckets however few entries it has.
    if (hasCandidates) {
      const sockets = await this.#sockets.read(midStream, signal);
      await this.#system.deleteConntrackEntries((entry) => isUnchecked(entry, rechecks, sockets), signal);
    }

    // A recheck that was requested again meanwhile is a new object, and stays pending.
    for (const [key, recheck] of due) if (this.#pending.get(key) === recheck) this.#pending.delete(key);
  }
}

/** Whether the rules must see the first packet of this entry again. */
export function isUnchecked(
  entry: ConntrackEntry,
  rechecks: readonly Recheck[],
  sockets: SocketsByAddress,
): boolean {
  const { protocol, src, dst } = entry.original;
  if (isTranslatedTunnel(entry, rechecks) || isTranslatedProbe(entry, rechecks)) return true;

  // Keep an entry with NAT: the rules have already seen it, and deleting it would lose the translation.
  if (protocol !== IP_PROTOCOL.tcp || isTranslated(entry)) return false;
  if (isProtectedMidStream(entry, rechecks) && !isFromClient(entry.original, sockets)) return true;
  return rechecks.some(
    (recheck) =>
      recheck.kind === 'forbidden' &&
      src === recheck.from &&
      cidrContains(recheck.to, dst) &&
      !cidrContains(recheck.except, dst),
  );
}

/**
 * Whether the entry is a VXLAN flow with source NAT. Such a flow never gets a reply, so deleting its entry
 * harms nobody, even if it is another program's.
 */
function isTranslatedTunnel({ original, status }: ConntrackEntry, rechecks: readonly Recheck[]): boolean {
  if (original.protocol !== IP_PROTOCOL.udp) return false;
  if ((status & CT_STATUS.srcNat) === 0 || (status & CT_STATUS.seenReply) !== 0) return false;
  return rechecks.some((recheck) => recheck.kind === 'tunnel' && recheck.port === original.dstPort);
}

/** Whether the entry is of pings or agent probes with source NAT. Each is a request of its own, so no connection ends. */
function isTranslatedProbe({ original, status }: ConntrackEntry, rechecks: readonly Recheck[]): boolean {
  if ((status & CT_STATUS.srcNat) === 0) return false;
  const { protocol, src, srcPort, dst } = original;
  const isPing = protocol === IP_PROTOCOL.icmp || protocol === IP_PROTOCOL.icmpv6;
  if (!isPing && !(protocol === IP_PROTOCOL.udp && srcPort === AGENT_PROBES.sourcePort)) return false;
  return rechecks.some(
    (recheck) => recheck.kind === 'probe' && recheck.from === src && cidrContains(recheck.to, dst),
  );
}

function isProtectedMidStream(
  { isPickedUp, original: { src, dst } }: ConntrackEntry,
  rechecks: readonly Recheck[],
): boolean {
  if (isPickedUp !== true) return false;
  return rechecks.some(
    (recheck) =>
      recheck.kind === 'mid-stream' && (cidrContains(recheck.range, src) || cidrContains(recheck.range, dst)),
  );
}

/**
 * Makes the rules that see only a connection's first packet apply to connections from a time without those rules. Tables
 * return one by one after a flush, and the first turns conntrack on. So after a table was written whole, the entries that it
 * names are deleted, and the next packet of each is a first packet again.
 */
import { messageOf } from '../../../lib/errors.ts';
import type { Log } from '../../../lib/log.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import { Worker } from '../../../lib/worker.ts';
import type { Recheck, Table } from '../../../linux/firewall/nft-description.ts';
import { type ConntrackEntry, CT_STATUS, IP_PROTOCOL } from '../../../linux/netlink/conntrack.ts';
import type { System } from '../../../linux/system.ts';
import { CLIENT_PORT_MIN } from '../rules/pickups.ts';

/** One read of conntrack serves the tables that return together. */
const DELAY_MS = 250;
const RETRY_MS = 30_000;

export class Rechecker {
  readonly #system: Pick<System, 'deleteConntrackEntries'>;
  readonly #worker: Worker;
  /** By their JSON, so that nothing piles up while conntrack cannot be read. */
  readonly #pending = new Map<string, Recheck>();

  constructor(system: Pick<System, 'deleteConntrackEntries'>, log: Pick<Log, 'error'>) {
    this.#system = system;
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

  /** To be called when a table was written whole. */
  noteRewrite({ rechecks = [] }: Table): void {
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
    await this.#system.deleteConntrackEntries((entry) => isUnchecked(entry, rechecks), signal);
    // One that was requested again meanwhile is another object.
    for (const [key, recheck] of due) if (this.#pending.get(key) === recheck) this.#pending.delete(key);
  }
}

/** Whether the rules must see the first packet of this entry again. */
export function isUnchecked(entry: ConntrackEntry, rechecks: readonly Recheck[]): boolean {
  const { protocol, src, dst, srcPort, dstPort } = entry.original;
  // Rules have seen such an entry, and its translation would be lost with it.
  if (protocol !== IP_PROTOCOL.tcp || (entry.status & (CT_STATUS.srcNat | CT_STATUS.dstNat)) !== 0)
    return false;
  const isFromClient = srcPort >= CLIENT_PORT_MIN && dstPort < CLIENT_PORT_MIN;
  const mayBeReversed = entry.isPickedUp === true && !isFromClient;
  return rechecks.some((recheck) =>
    recheck.kind === 'pickups'
      ? mayBeReversed && (cidrContains(recheck.range, src) || cidrContains(recheck.range, dst))
      : src === recheck.from && cidrContains(recheck.to, dst) && !cidrContains(recheck.except, dst),
  );
}

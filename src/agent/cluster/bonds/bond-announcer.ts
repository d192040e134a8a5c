/**
 * Tells each peer to fetch the MACs of this host's load-balancing bonds, which send from several MACs. A peer is told
 * at the start, when the MACs change and when it is new, with retries until it has them. A host that has never had such
 * a bond sends nothing. bond-records.ts is the receiving side.
 */
import type { ReplicaId } from '../../../../raft/index.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { BOND_MACS_MAX } from '../../../config/limits.ts';
import { backoffMs } from '../../../lib/async/backoff.ts';
import { mapLimited } from '../../../lib/async/map-limited.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { type Log, reportTo } from '../../../lib/logging/log.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { type Querier, queryHost } from '../queries/query-host.ts';
import type { BondRecords } from './bond-records.ts';

/** The pauses before a peer that is off is told again. */
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 15_000;
/** The interval at which a peer that has the MACs is told again, because a restore makes it forget them. */
const REPEAT_MS = 600_000;
const TOLD_AT_ONCE = 8;

interface Delivery {
  readonly dueAtMs: number;
  readonly failures: number;
}

export class BondAnnouncer implements AsyncDisposable {
  readonly #network: HostNetwork;
  readonly #cluster: Querier;
  readonly #log: Log;
  readonly #records: BondRecords;
  readonly #worker: Worker;
  /** The MACs to which `#deliveries` applies. */
  #announced: readonly Mac[] = [];
  /** When each peer is told next. By replica id, because a host that rejoins has a new id and has lost the MACs. */
  #deliveries = new Map<ReplicaId, Delivery>();

  constructor(network: HostNetwork, cluster: Querier, records: BondRecords, log: Log) {
    this.#network = network;
    this.#cluster = cluster;
    this.#log = log;
    this.#records = records;
    this.#worker = new Worker({
      run: (signal) => this.#announce(signal),
      retryMs: RETRY_MS_MAX,
      onError: reportTo(log, 'bond-not-announced', 'Cannot announce the MAC addresses of the bond.'),
    });
  }

  /** The MACs that this host announces. While its interface is missing they stay as they were. */
  get macs(): readonly Mac[] {
    const { watcher, nodeId } = this.#network;
    const macs = watcher.selection === null ? this.#records.get(nodeId) : watcher.selection.host.bondMacs;
    return macs?.slice(0, BOND_MACS_MAX) ?? [];
  }

  /** Schedules an announcement. Call it when the interface or the members may have changed. */
  wake(): void {
    // A host that no longer has a bond must still announce that, for the peers that were off when it was removed.
    if (this.macs.length > 0 || this.#records.get(this.#network.nodeId) !== undefined) this.#worker.wake();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #announce(signal: AbortSignal): Promise<void> {
    const { macs } = this;
    if (macs.join() !== this.#announced.join()) this.#startOver(macs);
    const peers = this.#peers();
    const before = this.#deliveries;
    const nowMs = performance.now();
    const isNew: Delivery = { dueAtMs: nowMs, failures: 0 };
    this.#deliveries = new Map(peers.map(({ replicaId }) => [replicaId, before.get(replicaId) ?? isNew]));
    const due = peers.filter(({ replicaId }) => (before.get(replicaId) ?? isNew).dueAtMs <= nowMs);
    await mapLimited(due, TOLD_AT_ONCE, (peer) => this.#tell(peer, signal));
    const nextMs = Math.min(...[...this.#deliveries.values()].map(({ dueAtMs }) => dueAtMs));
    this.#worker.wake(nextMs - performance.now());
    // Save the MACs last, so that a full disk delays no announcement.
    await this.#records.set(this.#network.nodeId, macs);
  }

  #startOver(macs: readonly Mac[]): void {
    this.#announced = macs;
    this.#deliveries.clear();
    const count = this.#network.watcher.selection?.host.bondMacs?.length ?? 0;
    if (count <= BOND_MACS_MAX) return;
    const text = `The bonds of this host have ${count} MAC addresses, but peers accept only ${BOND_MACS_MAX}.`;
    this.#log.warn('bond-too-large', text, { fix: 'Use fewer cards, or the mode 802.3ad.' });
  }

  /** The other members that have a lease. */
  #peers(): readonly Member[] {
    const { connectedReplica } = this.#cluster;
    const holders = new Set(this.#network.dataPlane.snapshot?.peers.map(({ nodeId }) => nodeId));
    return [...(connectedReplica?.state?.members.values() ?? [])].filter(({ nodeId }) => holders.has(nodeId));
  }

  async #tell({ nodeId, replicaId }: Member, signal: AbortSignal): Promise<void> {
    const query = { method: 'bond-changed', host: this.#cluster.nodeId } as const;
    const { failure } = await queryHost(this.#cluster, nodeId, query, signal);
    const failures = failure === null ? 0 : (this.#deliveries.get(replicaId)?.failures ?? 0) + 1;
    const pauseMs = failure === null ? REPEAT_MS : backoffMs(failures, RETRY_MS_MIN, RETRY_MS_MAX);
    this.#deliveries.set(replicaId, { dueAtMs: performance.now() + pauseMs, failures });
  }
}

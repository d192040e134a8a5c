/**
 * Writes the newest leases to dataplane.json, from which an agent starts without a quorum or with a damaged database. Tries
 * again after a failed write.
 */
import type { Membership } from '../../cluster/cluster-file.ts';
import type { LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import { readLeaseCache, writeLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { CpuBudget } from '../../lib/async/cpu-budget.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type Log, reportTo } from '../../lib/logging/log.ts';

/** The delay before the cache file is written, so that the routes of a new lease get into the kernel first. */
const PAUSE_MS = 20;
/** The CPU limit for writing, which matters while hundreds of hosts join. The log has the leases that the file lacks. */
const CPU_LIMIT = { share: 0.05, burstMs: 100 };

export class CacheWriter {
  readonly #path: string;
  readonly #membership: Membership;
  readonly #nodeId: NodeId;
  readonly #worker: Worker;
  readonly #cpu = new CpuBudget(CPU_LIMIT);
  /** The lease snapshot that is waiting to be written; null once it is on the disk. */
  #next: LeaseSnapshot<NetworkConfig> | null = null;

  constructor(path: string, membership: Membership, nodeId: NodeId, log: Log) {
    this.#path = path;
    this.#membership = membership;
    this.#nodeId = nodeId;
    this.#worker = new Worker({
      run: () => this.#cpu.charge(() => this.#write()),
      onError: reportTo(log, 'cache-not-written', `Cannot write ${path}.`),
    });
  }

  /** Reads the cached leases; null when there is no file, or it is of another cluster, node or epoch. */
  async read(): Promise<LeaseSnapshot<NetworkConfig> | null> {
    const cache = await readLeaseCache(this.#path);
    const { clusterId, epoch } = this.#membership;
    const isOurs = cache?.clusterId === clusterId && cache.epoch === epoch && cache.nodeId === this.#nodeId;
    return isOurs ? cache.snapshot : null;
  }

  write(snapshot: LeaseSnapshot<NetworkConfig>): void {
    this.#next = snapshot;
    this.#worker.wake(Math.max(PAUSE_MS, this.#cpu.waitMs));
  }

  /** Writes the newest snapshot if it is not on the disk yet, then stops. */
  async close(): Promise<void> {
    if (this.#next !== null) await this.#worker.finish();
    await this.#worker.close();
  }

  async #write(): Promise<void> {
    const snapshot = this.#next;
    if (snapshot === null) return;
    const { clusterId, epoch } = this.#membership;
    await writeLeaseCache(this.#path, { clusterId, epoch, nodeId: this.#nodeId, snapshot });
    if (this.#next === snapshot) this.#next = null;
  }
}

/**
 * Keeps the MACs that each host has announced for its load-balancing bonds, in cluster.json, so that they are known
 * after a reboot, even if that host's agent is down. They are not in the Raft log, because there they would need a
 * new feature level, which rules out a downgrade.
 *
 * An announcement only names a host, because a voter may have forwarded it and its sender is unknown. The MACs are
 * fetched from the named host, so no member can forge another's.
 */
import { type BondRecord, changeMembership, type Membership } from '../../../cluster/cluster-file.ts';
import { notResponding } from '../../../cluster/rpc/forwarding.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import type { DataPlane } from '../../../dataplane/data-plane.ts';
import { EXIT, systemReason, TsflannelError } from '../../../lib/errors.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import { type Querier, queryHost } from '../queries/query-host.ts';
import { rateLimit } from '../queries/rate-limit.ts';

/** The rate limit for each peer's announcements, because each may cost a write to the disk and to the firewall. */
const RATE = { burst: 5, intervalMs: 1_000 };

export class BondRecords {
  readonly #dataPlane: DataPlane;
  readonly #cluster: Querier;
  readonly #dataDir: string;
  readonly #records: Map<NodeId, readonly Mac[]>;
  readonly #limits = new Map<NodeId, () => void>();
  #saved: Promise<void> | null = Promise.resolve();

  /** Gives the data plane the stored MACs, which its first firewall rules need. */
  constructor(dataPlane: DataPlane, cluster: Querier, { bonds }: Membership, dataDir: string) {
    this.#dataPlane = dataPlane;
    this.#cluster = cluster;
    this.#dataDir = dataDir;
    this.#records = new Map(bonds?.map(({ nodeId, macs }) => [nodeId, macs]));
    if (this.#records.size > 0) dataPlane.setBondMacs(new Map(this.#records));
  }

  /** The MACs that a host has announced; undefined if it has never had a balancing bond. */
  get(host: NodeId): readonly Mac[] | undefined {
    return this.#records.get(host);
  }

  /** Records a host's MACs, and resolves when they are on the disk. Throws TsflannelError. */
  async set(host: NodeId, macs: readonly Mac[]): Promise<void> {
    if (macs.join() !== (this.#records.get(host) ?? []).join()) {
      this.#records.set(host, macs);
      this.#forgetFormerPeers();
      this.#dataPlane.setBondMacs(new Map(this.#records));
      this.#saved = null;
    }
    this.#saved ??= this.#save();
    await this.#saved;
  }

  /** Fetches the MACs of a host that has announced a change. Throws TsflannelError, after which the peer announces it again. */
  async fetch(host: NodeId): Promise<void> {
    if (!this.#peers().has(host)) throw new TsflannelError(notResponding());
    const admit = this.#limits.getOrInsertComputed(host, () => rateLimit(RATE));
    admit();
    const { response } = await queryHost(this.#cluster, host, { method: 'bond-macs' });
    if (response === undefined) throw new TsflannelError(notResponding());
    await this.set(host, response.macs);
  }

  #peers(): ReadonlySet<NodeId> {
    return new Set(this.#dataPlane.snapshot?.peers.map(({ nodeId }) => nodeId));
  }

  #forgetFormerPeers(): void {
    const kept = new Set([this.#cluster.nodeId, ...this.#peers()]);
    for (const byHost of [this.#records, this.#limits])
      for (const host of byHost.keys()) if (!kept.has(host)) byHost.delete(host);
  }

  async #save(): Promise<void> {
    const bonds: readonly BondRecord[] = [...this.#records].map(([nodeId, macs]) => ({ nodeId, macs }));
    try {
      await changeMembership(this.#dataDir, (membership) => ({ ...membership, bonds }));
    } catch (cause) {
      this.#saved = null;
      const text = `Cannot save the MAC addresses of bonds in ${this.#dataDir}: ${systemReason(cause)}.`;
      throw TsflannelError.of('bonds-not-saved', EXIT.failed, text, 'Check the disk.', { cause });
    }
  }
}

/**
 * Decides which faults may happen, because the simulated cluster must survive them. In every configuration that may be in force a majority must
 * keep its disks, because Raft promises nothing without one. Also changes the membership at random; a removed replica
 * id never returns.
 */
import type { Configuration, ReplicaId } from '../core/types.ts';
import { isBehind } from '../transport/rollback-detection.ts';
import type { SimulatedCluster } from './cluster.ts';
import type { Random } from './random.ts';
import { RollbackWitnesses } from './rollback-witnesses.ts';

/** Most replicas with a disk. Each one costs steps. */
const REPLICAS_MAX = 12;
/** Most replica ids in a run, lost replicas included. */
const IDS_MAX = 30;
const VOTERS_MAX = 7;

export class FaultPolicy {
  readonly witnesses: RollbackWitnesses;
  readonly #cluster: SimulatedCluster;
  readonly #random: Random;

  constructor(cluster: SimulatedCluster, heartbeatMs: number, random: Random) {
    this.witnesses = new RollbackWitnesses(cluster, heartbeatMs);
    this.#cluster = cluster;
    this.#random = random;
  }

  /** True if the cluster must survive the loss of this replica. */
  canLose(victim: ReplicaId): boolean {
    if (this.#cluster.replicas.size >= IDS_MAX) return false;
    return this.#configurations().every(({ voters, outgoing }) => {
      return [voters, outgoing].every((half) => this.#survives(half, victim));
    });
  }

  /**
   * True if all voters must refuse the replica when its disk is replaced by its copy: they have a later position on
   * their disks, or must have learned one. Any of them may be asked for a vote or count an acknowledgement.
   */
  mustRefuse(victim: ReplicaId): boolean {
    const copied = this.#cluster.replicas.get(victim)?.disk.copied;
    if (copied == null) return false;
    const voters = new Set(
      this.#configurations().flatMap(({ voters, outgoing }) => [...voters, ...outgoing]),
    );
    voters.delete(victim);
    return [...voters].every((id) => {
      const disk = this.#cluster.replicas.get(id)?.disk;
      if (disk?.isSound !== true || this.witnesses.mustRefuse(id, victim)) return true;
      return isBehind(copied, disk.storage.recover().seen.get(victim));
    });
  }

  /** Changes to a random membership in which a majority has disks. */
  changeAtRandom(): boolean {
    const leader = this.#cluster.leader;
    const configuration = leader?.status?.configuration;
    // A paused leader would apply the change only when it resumes. Other disks may be lost by then.
    if (leader === null || leader.isPaused || configuration === undefined) return false;
    const random = this.#random;
    if (random.chance(0.3) && this.mayGrow()) this.#cluster.addFresh();
    const present = [...configuration.voters, ...configuration.learners];
    const known = this.#everMembers();
    const fresh = [...this.#cluster.replicas.keys()].filter((id) => !known.has(id));
    const pool = [...present, ...fresh].filter((id) => this.#hasDisk(id) || random.chance(0.5));
    const voters = random.sample(pool, random.integer(1, VOTERS_MAX));
    const rest = pool.filter((id) => !voters.includes(id));
    const learners = random.sample(rest, random.integer(0, rest.length));
    if (!this.isSurvivable(voters)) return false;
    const result = leader.changeConfiguration({ voters, learners });
    if (result?.kind !== 'appended') return false;
    this.#cluster.trace(
      `membership by ${leader.id} voters ${voters.join(',')} learners ${learners.join(',')}`,
    );
    return true;
  }

  /** True if a majority of `voters` has its disk. */
  isSurvivable(voters: readonly ReplicaId[]): boolean {
    return voters.filter((id) => this.#hasDisk(id)).length * 2 > voters.length;
  }

  mayGrow(): boolean {
    const ids = [...this.#cluster.replicas.keys()];
    return ids.length < IDS_MAX && ids.filter((id) => this.#hasDisk(id)).length < REPLICAS_MAX;
  }

  #survives(half: readonly ReplicaId[], victim: ReplicaId): boolean {
    if (!half.includes(victim)) return true;
    const left = half.filter((id) => id !== victim && this.#hasDisk(id));
    return left.length * 2 > half.length;
  }

  #hasDisk(id: ReplicaId): boolean {
    return this.#cluster.replicas.get(id)?.disk.isSound === true;
  }

  /** The replicas that are or were members. A removed id never returns. */
  #everMembers(): ReadonlySet<ReplicaId> {
    return new Set(
      this.#configurations().flatMap(({ voters, outgoing, learners }) => [
        ...voters,
        ...outgoing,
        ...learners,
      ]),
    );
  }

  /** Every configuration that may be in force, from the running replicas and from the disks of the others. */
  #configurations(): Configuration[] {
    const stored = [...this.#cluster.replicas.values()]
      .filter((replica) => !replica.disk.lost)
      .flatMap(({ disk }) => disk.configurations());
    return [...stored, ...this.#cluster.checker.configurationsInUse()];
  }
}

/**
 * Decides which faults may be injected, so that the simulated cluster can survive them. In every configuration that may
 * be in force a majority must keep its disks, because Raft promises nothing otherwise. Also changes the membership at
 * random; a removed replica id never returns.
 */
import { members } from '../core/membership.ts';
import type { Configuration, ReplicaId } from '../core/types.ts';
import { isBehind } from '../transport/rollback-detection.ts';
import type { SimulatedCluster } from './cluster.ts';
import type { Random } from './random.ts';

/** Most replicas with an intact disk at one time. Each replica makes the run slower. */
const REPLICAS_MAX = 12;
/** Most replica ids in a run, lost replicas included. */
const IDS_MAX = 30;
const VOTERS_MAX = 7;

export class FaultPolicy {
  readonly #cluster: SimulatedCluster;
  readonly #random: Random;
  /** The replicas that are or were members. Kept here because log compaction erases removed ids from the disks. */
  readonly #everMembers = new Set<ReplicaId>();

  constructor(cluster: SimulatedCluster, random: Random) {
    this.#cluster = cluster;
    this.#random = random;
  }

  /** True if this replica may lose its disk: every possible configuration keeps a majority, and unused ids remain. */
  canLose(victim: ReplicaId): boolean {
    if (this.#cluster.replicas.size >= IDS_MAX) return false;
    return this.#configurations().every(({ voters, outgoing }) => {
      return [voters, outgoing].every((half) => this.#survives(half, victim));
    });
  }

  /**
   * True if every voter is bound to refuse `victim` once its disk is rolled back to its copy, because the voter has
   * stored a later disk position (write count and term) of `victim`. All voters must qualify, because any of them may
   * be asked for a vote or may count an acknowledgement.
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
      if (disk?.isSound !== true) return true;
      return isBehind(copied, disk.storage.recover().seen.get(victim));
    });
  }

  /** Asks the leader for a random membership in which a majority of the voters has intact disks. */
  changeAtRandom(): boolean {
    const leader = this.#cluster.leader;
    const configuration = leader?.status?.configuration;
    // Skip a paused leader: it would make the change only when it resumes, and more disks may be lost by then.
    if (leader === null || leader.isPaused || configuration === undefined) return false;
    const random = this.#random;
    if (random.chance(0.3) && this.mayGrow()) this.#cluster.addFresh();
    const present = [...configuration.voters, ...configuration.learners];
    for (const id of this.#configurations().flatMap(members)) this.#everMembers.add(id);
    const fresh = [...this.#cluster.replicas.keys()].filter((id) => !this.#everMembers.has(id));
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

  /** True if a majority of `voters` have intact disks. */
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

  /** Every configuration that may be in force, from the running replicas and from the disks of the others. */
  #configurations(): Configuration[] {
    const stored = [...this.#cluster.replicas.values()]
      .filter((replica) => !replica.disk.lost)
      .flatMap(({ disk }) => disk.configurations());
    return [...stored, ...this.#cluster.checker.configurationsInUse()];
  }
}

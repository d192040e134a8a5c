/**
 * Runs the library's autopilot on simulated leaders. Each leader, even a deposed one that does not know it yet,
 * regularly asks the autopilot for the next membership, as the agent does. The simulation picks at random which
 * replicas belong to the cluster and which should vote; the autopilot must arrange the voters accordingly.
 */
import type { ReplicaId } from '../core/types.ts';
import { nextMembership } from '../runtime/autopilot.ts';
import { PeerHealth } from '../runtime/peer-health.ts';
import type { SimulatedCluster } from './cluster.ts';
import type { FaultPolicy } from './fault-policy.ts';
import type { Random } from './random.ts';
import type { SimulatedReplica } from './simulated-replica.ts';

/** Most entries that a learner may be behind and still be ready to vote. */
const TRAILING_ENTRIES_MAX = 50;

export class SimulatedAutopilot {
  readonly #cluster: SimulatedCluster;
  readonly #policy: FaultPolicy;
  readonly #random: Random;
  readonly #electionMs: number;
  readonly #limits: { readonly votersMin: number; readonly votersMax: number };
  readonly #unwanted = new Set<ReplicaId>();
  readonly #health = new Map<ReplicaId, { readonly startCount: number; readonly health: PeerHealth }>();

  constructor(cluster: SimulatedCluster, policy: FaultPolicy, random: Random, electionMs: number) {
    this.#cluster = cluster;
    this.#policy = policy;
    this.#random = random;
    this.#electionMs = electionMs;
    this.#limits = { votersMin: 3, votersMax: random.pick([3, 5, 7]) ?? 3 };
  }

  start(): void {
    this.#cluster.timeline.after(Math.ceil(this.#electionMs / 4), () => {
      for (const replica of this.#cluster.up) if (replica.leads) this.#steer(replica);
      this.start();
    });
  }

  /** Changes at random which replicas belong to the cluster or should vote. */
  changeGoal(): boolean {
    const { members } = this.#cluster;
    const one = this.#random.pick([...members]);
    if (one === undefined) return false;
    const what = this.#random.pick(['come', 'go', 'vote', 'listen'] as const);
    switch (what) {
      case 'come':
        if (!this.#policy.mayGrow()) return false;
        members.add(this.#cluster.addFresh().id);
        break;
      case 'go':
        if (members.size <= this.#limits.votersMin) return false;
        members.delete(one);
        break;
      case 'listen':
        this.#unwanted.add(one);
        break;
      default:
        this.#unwanted.delete(one);
    }
    this.#cluster.trace(`wish that ${one} shall ${what}`);
    return true;
  }

  /** True if the autopilot has nothing left to change. */
  isAtRest(leader: SimulatedReplica): boolean {
    return this.#next(leader) === null;
  }

  #steer(leader: SimulatedReplica): void {
    // Skip a paused leader: it would make the change only when it resumes, and more disks may be lost by then.
    const target = leader.isPaused ? null : this.#next(leader);
    if (target === null || !this.#policy.isSurvivable(target.voters)) return;
    if (leader.changeConfiguration(target)?.kind !== 'appended') return;
    const { voters, learners } = target;
    this.#cluster.trace(
      `autopilot of ${leader.id} voters ${voters.join(',')} learners ${learners.join(',')}`,
    );
  }

  #next(leader: SimulatedReplica): ReturnType<typeof nextMembership> {
    const { status } = leader;
    if (status === null) return null;
    const { stable, dead } = this.#healthOf(leader).observe(status, leader.monotonicMs);
    const { members } = this.#cluster;
    return nextMembership({
      configuration: status.configuration,
      members,
      wanted: [...members],
      spares: [],
      unwanted: this.#unwanted,
      ready: stable,
      dead,
      limits: this.#limits,
    });
  }

  #healthOf({ id, life: startCount }: SimulatedReplica): PeerHealth {
    const known = this.#health.get(id);
    if (known?.startCount === startCount) return known.health;
    const health = new PeerHealth({
      activeMs: this.#electionMs,
      trailingEntriesMax: TRAILING_ENTRIES_MAX,
      stableMs: this.#electionMs,
      deadMs: 4 * this.#electionMs,
    });
    this.#health.set(id, { startCount, health });
    return health;
  }
}

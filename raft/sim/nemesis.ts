/**
 * Injects random faults: crashes, pauses, partitions, lost and damaged disks, clock jumps, and leadership transfers and
 * membership changes at bad moments. Only injects faults that Raft promises to survive (fault-policy.ts).
 */
import type { ReplicaId } from '../core/types.ts';
import { SimulatedAutopilot } from './autopilot.ts';
import type { SimulatedCluster } from './cluster.ts';
import type { CrashEffect } from './disk.ts';
import { FaultPolicy } from './fault-policy.ts';
import type { Random } from './random.ts';
import { SavedPositionsCheck } from './saved-positions-check.ts';
import type { SimulatedReplica } from './simulated-replica.ts';
import { CALM_NETWORK, type Fault, type SwarmParameters } from './swarm.ts';

/** The probability that a rollback fault renews a disk's existing copy before it picks the disk to roll back. */
const COPIED_AGAIN = 0.1;
/** The share of slow disks in a run that has them. */
const SLOW_DISKS = 0.75;

export class Nemesis {
  /** How often each fault happened, and how often a crash had each effect on a write in progress. */
  readonly counts: Map<Fault | CrashEffect, number> = new Map();
  readonly #cluster: SimulatedCluster;
  readonly #random: Random;
  readonly #policy: FaultPolicy;
  readonly #savedPositions: SavedPositionsCheck;
  /** The autopilot that changes the membership; null if the membership changes at random. */
  readonly #autopilot: SimulatedAutopilot | null;
  readonly #parameters: SwarmParameters;
  #stopped = false;

  constructor(cluster: SimulatedCluster, parameters: SwarmParameters, random: Random) {
    this.#cluster = cluster;
    this.#parameters = parameters;
    this.#random = random;
    const { heartbeatMs, electionTimeoutMsMin: electionMs } = parameters.cluster.options;
    this.#policy = new FaultPolicy(cluster, random);
    this.#savedPositions = new SavedPositionsCheck(cluster, heartbeatMs);
    if (parameters.faults.includes('rollback')) this.#savedPositions.start();
    this.#autopilot = parameters.hasAutopilot
      ? new SimulatedAutopilot(cluster, this.#policy, random.fork(), electionMs)
      : null;
    this.#autopilot?.start();
    const { slowSyncMs = 0 } = parameters;
    for (const { disk } of cluster.replicas.values()) {
      if (slowSyncMs > 0 && random.chance(SLOW_DISKS)) disk.syncMs = slowSyncMs;
    }
  }

  start(): void {
    const { faultEveryMsMax, faults } = this.#parameters;
    this.#cluster.timeline.after(this.#random.integer(1, faultEveryMsMax), () => {
      if (this.#stopped) return;
      const fault = this.#random.pick(faults);
      if (fault !== undefined) this.#strike(fault);
      this.start();
    });
  }

  /** True if this leader's membership needs no further change. */
  isSettled(leader: SimulatedReplica): boolean {
    return this.#autopilot?.isAtRest(leader) ?? true;
  }

  /** Ends all faults but slow disks: calms the network and starts every replica that has a disk. */
  heal(): void {
    this.#stopped = true;
    this.#cluster.trace('heal');
    this.#cluster.network.parameters = CALM_NETWORK;
    this.#cluster.network.heal();
    for (const replica of [...this.#cluster.replicas.values()]) {
      // Retire a rolled-back replica here, because the peers that would refuse it may never contact it again.
      if (replica.disk.isRolledBack) this.#cluster.retire(replica);
      replica.resume();
      replica.start();
    }
  }

  #strike(fault: Fault): void {
    if (this.#inflict(fault)) this.#count(fault);
  }

  #count(what: Fault | CrashEffect): void {
    this.counts.set(what, (this.counts.get(what) ?? 0) + 1);
  }

  /** Injects one fault. Returns false if the fault was not possible. */
  #inflict(fault: Fault): boolean {
    const victim = this.#random.pick(this.#cluster.up);
    switch (fault) {
      case 'crash':
        return victim !== undefined && this.#crash(victim);
      case 'crash-all':
        return this.#cluster.up.map((replica) => this.#crash(replica)).length > 0;
      case 'pause':
        return victim !== undefined && this.#pause(victim);
      case 'clock-jump':
        return victim !== undefined && this.#jumpClock(victim);
      case 'transfer':
        return this.#transfer();
      case 'disk-loss':
      case 'bit-flip':
      case 'lost-tail':
        return this.#breakDisk(fault);
      case 'rollback':
        return this.#rollBack();
      case 'membership':
        return this.#autopilot?.changeGoal() ?? this.#policy.changeAtRandom();
      default:
        return this.#partition(fault);
    }
  }

  #crash(replica: SimulatedReplica): boolean {
    const effect = replica.crash(this.#random.chance(0.5));
    this.#cluster.trace(`crash ${replica.id} ${effect}`);
    if (effect !== 'nothing') this.#count(effect);
    this.#later(() => replica.start());
    return true;
  }

  #pause(replica: SimulatedReplica): boolean {
    if (replica.isPaused) return false;
    this.#cluster.trace(`pause ${replica.id}`);
    replica.pause();
    this.#later(() => {
      this.#cluster.trace(`resume ${replica.id}`);
      replica.resume();
    });
    return true;
  }

  /** Starts a leadership transfer. The target may be any voter, even one that is down, isolated or far behind. */
  #transfer(): boolean {
    const leader = this.#random.pick(this.#cluster.up.filter((replica) => replica.leads));
    const target = this.#random.pick(leader?.status?.configuration.voters ?? []);
    if (leader === undefined || target === undefined) return false;
    if (leader.transferLeadership(target)?.kind !== 'started') return false;
    this.#cluster.trace(`transfer ${leader.id} to ${target}`);
    return true;
  }

  #jumpClock(replica: SimulatedReplica): boolean {
    this.#cluster.trace(`clock-jump ${replica.id}`);
    replica.jumpClock();
    return true;
  }

  #partition(shape: Extract<Fault, `partition-${string}`>): boolean {
    const ids = [...this.#cluster.replicas.keys()];
    if (ids.length < 2) return false;
    const size = shape === 'partition-isolate' ? 1 : this.#random.integer(1, ids.length - 1);
    const side = new Set(this.#random.sample(ids, size));
    const bridge = shape === 'partition-bridge' ? this.#random.pick(ids) : undefined;
    const oneWay = shape === 'partition-asymmetric';
    this.#cluster.trace(`${shape} ${[...side].join(',')} bridge ${bridge ?? 'none'}`);
    const isCut = (from: ReplicaId, to: ReplicaId): boolean => {
      if (from === bridge || to === bridge) return false;
      return oneWay ? side.has(from) && !side.has(to) : side.has(from) !== side.has(to);
    };
    this.#cluster.network.cut(isCut);
    this.#later(() => {
      // End only this partition; if a newer partition has replaced it, that one stays.
      if (this.#cluster.network.heal(isCut)) this.#cluster.trace('partition ends');
    });
    return true;
  }

  #later(run: () => void): void {
    this.#cluster.timeline.after(this.#random.integer(1, this.#parameters.faultLastsMsMax), () => {
      if (!this.#stopped) run();
    });
  }

  /** Destroys or damages a disk. The replica finds out at its next start; its host then comes back as a new replica. */
  #breakDisk(fault: 'disk-loss' | 'bit-flip' | 'lost-tail'): boolean {
    const replicas = [...this.#cluster.replicas.values()].filter((replica) => replica.disk.isSound);
    const victim = this.#random.pick(replicas);
    if (victim === undefined || !this.#policy.canLose(victim.id)) return false;
    this.#cluster.trace(`${fault} ${victim.id}`);
    if (fault === 'disk-loss') {
      this.#cluster.retire(victim);
      return true;
    }
    victim.crash();
    const happened = fault === 'bit-flip' ? victim.disk.flipBit() : victim.disk.loseTail();
    this.#later(() => victim.start());
    return happened;
  }

  /**
   * Rolls one disk back to its earlier copy, after copying some of the disks. The peers must then refuse that replica.
   */
  #rollBack(): boolean {
    const sound = [...this.#cluster.replicas.values()].filter((replica) => replica.disk.isSound);
    for (const { id, disk } of sound) {
      // Never copy the disk of a cluster with one voter: after a rollback, that voter would answer clients before any
      // peer could refuse it.
      if (disk.configurations().some(({ voters }) => voters.length === 1)) continue;
      if (disk.copied !== null && !this.#random.chance(COPIED_AGAIN)) continue;
      disk.copy();
      this.#savedPositions.copied(id);
    }
    const victims = sound.filter(({ id }) => this.#policy.mustRefuse(id) && this.#policy.canLose(id));
    const victim = this.#random.pick(victims);
    if (victim === undefined) return false;
    victim.crash();
    if (!victim.disk.rollBack()) return false;
    this.#cluster.trace(`rollback ${victim.id}`);
    this.#cluster.checker.rolledBack(victim.id);
    this.#later(() => {
      // Check again before the restart: a replica that became a voter meanwhile may not know the victim's later position.
      if (this.#policy.mustRefuse(victim.id)) victim.start();
      else this.#cluster.retire(victim);
    });
    return true;
  }
}

/**
 * Runs the simulation for one seed, in two phases. In the safety phase faults happen while clients read and write, and
 * every rule is checked after every step. In the liveness phase the random faults have ended, and the cluster must
 * recover by itself: elect leaders on disks that stay slow, elect one within five election timeouts on fast disks,
 * complete membership changes, replace a leader that reaches only one voter, commit a new write and apply it everywhere,
 * show it to a read, and end with equal logs and states.
 *
 * The caller may provide the state machine. It runs on every replica, and its snapshots are compared byte for byte.
 */

import { type EntryId, InvariantError, type ReplicaId } from '../core/types.ts';
import { STALL_ELECTION_TIMEOUTS } from '../limits.ts';
import type { StateMachine } from '../runtime/state-machine.ts';
import { SimulatedCluster } from './cluster.ts';
import { Nemesis } from './nemesis.ts';
import { Random } from './random.ts';
import { RegisterMachine } from './register-machine.ts';
import { check, ViolationError } from './safety-ledger.ts';
import type { SimulatedProcess, SimulatedReplica, Tampering } from './simulated-replica.ts';
import { CALM_NETWORK, drawSwarm, type SwarmParameters } from './swarm.ts';

export interface SimulationOptions {
  readonly seed: number;
  /** Length of the phase with faults, in ticks of TICK_MS. */
  readonly ticks: number;
  /** Creates a state machine, at each start of a replica. */
  readonly machine?: (process: SimulatedProcess) => StateMachine<unknown>;
  /**
   * Creates a command. `count` is the number of commands before it, and `machine` belongs to the replica that will
   * propose it.
   */
  readonly command?: (random: Random, count: number, machine: StateMachine<unknown>) => Uint8Array;
  /** Called once before the first event, for example to add clients. */
  readonly actors?: (cluster: SimulatedCluster, random: Random) => void;
  readonly onTrace?: (line: string) => void;
  /** Deliberate faults, for testing the checker. */
  readonly tampering?: Tampering;
  /** Replaces parameters that the seed would choose. */
  readonly swarm?: Partial<SwarmParameters>;
}

export interface Violation {
  readonly rule: string;
  readonly message: string;
  /** Milliseconds since the start of the run. */
  readonly time: number;
}

export interface SimulationResult {
  readonly seed: number;
  readonly traceHash: string;
  readonly steps: number;
  readonly committed: number;
  readonly virtualMs: number;
  /** How often each kind of fault happened. */
  readonly faults: Readonly<Record<string, number>>;
  readonly violation: Violation | null;
}

export const TICK_MS = 10;
/**
 * Clients stop proposing while the leader has this many uncommitted entries. Otherwise a slow cluster might not catch
 * up in the time allowed for recovery.
 */
const BACKLOG_MAX = 200;
/** The time that the cluster gets for each step of its recovery, not counting the time for snapshot transfers. */
const CONVERGENCE_MS = 60_000;
/**
 * How many consecutive snapshot transfers the recovery deadline allows for: a replica may need a newer snapshot after
 * the first, and another replica may have to wait for that replica.
 */
const SNAPSHOTS_IN_TURN = 4;
/**
 * The time that replicas with slow disks get to elect a leader, as a number of consecutive syncs. An election takes
 * four syncs, and votes may split several times.
 */
const SLOW_ELECTION_SYNCS = 60;
const STEPS_A_TICK_MAX = 50;

export function simulate(options: SimulationOptions): SimulationResult {
  return new Simulation(options).run();
}

class Simulation {
  readonly #options: SimulationOptions;
  readonly #swarm: SwarmParameters;
  readonly #cluster: SimulatedCluster;
  readonly #nemesis: Nemesis;
  readonly #client: Random;
  #proposals = 0;

  constructor(options: SimulationOptions) {
    this.#options = options;
    const random = new Random(options.seed);
    this.#swarm = { ...drawSwarm(random.fork()), ...options.swarm };
    const hooks = {
      machine: options.machine ?? (() => new RegisterMachine()),
      tampering: options.tampering ?? {},
      onTrace: options.onTrace ?? (() => {}),
    };
    this.#cluster = new SimulatedCluster(this.#swarm.cluster, hooks, random.fork());
    this.#nemesis = new Nemesis(this.#cluster, this.#swarm, random.fork());
    this.#client = random.fork();
    options.actors?.(this.#cluster, random.fork());
  }

  run(): SimulationResult {
    const violation = this.#violation();
    const { network, timeline, checker } = this.#cluster;
    return {
      seed: this.#options.seed,
      traceHash: this.#cluster.traceHash(),
      steps: this.#cluster.steps,
      committed: checker.facts.lastCommitted.index,
      virtualMs: timeline.now,
      faults: Object.fromEntries([...network.counts, ...this.#nemesis.counts]),
      violation,
    };
  }

  #violation(): Violation | null {
    try {
      this.#safetyPhase();
      this.#livenessPhase();
      return null;
    } catch (error) {
      const time = this.#cluster.timeline.now;
      if (error instanceof ViolationError) return { rule: error.rule, message: error.message, time };
      if (error instanceof InvariantError)
        return { rule: 'assertion', message: error.stack ?? error.message, time };
      throw error;
    }
  }

  #safetyPhase(): void {
    this.#nemesis.start();
    this.#writeForever();
    this.#readForever();
    this.#cluster.timeline.runUntil(this.#options.ticks * TICK_MS);
  }

  #writeForever(): void {
    this.#cluster.timeline.after(this.#client.integer(1, this.#swarm.proposeEveryMsMax), () => {
      if (this.#isQuiet) return;
      const leaders = this.#cluster.up.filter((replica) => replica.leads);
      const target = this.#client.pick(leaders);
      if (target !== undefined && target.backlog < BACKLOG_MAX) this.#propose(target);
      this.#writeForever();
    });
  }

  /** True if clients should stop: the phase is over, or the run already took ten times the usual number of steps. */
  get #isQuiet(): boolean {
    const { timeline, steps } = this.#cluster;
    return timeline.now >= this.#options.ticks * TICK_MS || steps > this.#options.ticks * STEPS_A_TICK_MAX;
  }

  #readForever(): void {
    this.#cluster.timeline.after(this.#client.integer(1, this.#swarm.readEveryMsMax), () => {
      if (this.#isQuiet) return;
      this.#client.pick(this.#cluster.up.filter((replica) => replica.leads))?.readIndex();
      this.#readForever();
    });
  }

  /** Proposes a command and returns its position, or null if it was refused. */
  #propose(target: SimulatedReplica): EntryId | null {
    const { machine } = target;
    if (machine === null) return null;
    const command = this.#options.command ?? RegisterMachine.command;
    const result = target.propose(command(this.#client, this.#proposals++, machine));
    if (result?.kind !== 'appended') return null;
    this.#cluster.trace(`propose ${target.id} ${result.id.index}@${result.id.term}`);
    return result.id;
  }

  #livenessPhase(): void {
    this.#nemesis.heal();
    const electionMs = 5 * this.#swarm.cluster.options.electionTimeoutMsMax;
    this.#slowDiskPhase(electionMs);
    this.#within(electionMs, 'one leader within five election timeouts', () => this.#agreedLeader() !== null);
    const convergenceMs = CONVERGENCE_MS + SNAPSHOTS_IN_TURN * this.#snapshotMs();
    this.#within(convergenceMs, 'a membership change comes to its end', () => {
      const leader = this.#agreedLeader();
      return leader?.status?.configuration.outgoing.length === 0 && this.#nemesis.isSettled(leader);
    });
    this.#bridgePhase(electionMs);
    this.#uselessLeaderPhase(electionMs);
    this.#promotionPhase(electionMs);
    let written: EntryId | null = null;
    this.#within(convergenceMs, 'a new write commits and reaches everybody', () => {
      const leader = this.#agreedLeader();
      if (leader === null) return false;
      // Propose again in each new term: a leader may step down after committing its own removal, and lose the write.
      if (written?.term !== leader.status?.term) written = this.#propose(leader);
      return written !== null && this.#isEverywhere(leader, written.index);
    });
    this.#within(convergenceMs, 'a read shows the new write', () => {
      this.#agreedLeader()?.readIndex();
      return written !== null && this.#cluster.checker.facts.lastRead >= written.index;
    });
    // Wait for the logs once more, because another membership change may have just begun.
    this.#within(convergenceMs, 'logs are equal in the end', () => {
      const leader = this.#agreedLeader();
      return leader?.status != null && this.#isEverywhere(leader, leader.status.last.index);
    });
    const leader = this.#agreedLeader();
    check(leader !== null, 'a leader stays', () => 'the leader went away without a fault');
    this.#compareStates(leader);
  }

  /** Checks that voters with slow disks elect a leader, and another when that one restarts. Then the disks recover. */
  #slowDiskPhase(electionMs: number): void {
    const { slowSyncMs = 0 } = this.#swarm;
    if (slowSyncMs === 0) return;
    const { replicas, timeline } = this.#cluster;
    const limitMs = electionMs + SLOW_ELECTION_SYNCS * slowSyncMs;
    const hasLeader = (): boolean => this.#agreedLeader() !== null;
    this.#within(limitMs, 'slow disks elect a leader', hasLeader);
    const old = this.#agreedLeader();
    this.#cluster.trace(`restart ${old?.id} on slow disks`);
    old?.crash();
    old?.start();
    this.#within(limitMs, 'slow disks elect a leader', hasLeader);
    this.#cluster.trace('slow disks recover');
    for (const { disk } of replicas.values()) disk.syncMs = 0;
    // The writes in progress are still slow.
    timeline.runUntil(timeline.now + 2 * slowSyncMs);
  }

  /**
   * The longest time that sending the largest state to a follower can take, at one chunk per round trip whatever the
   * window. Unlike a real stream, even the fault-free simulated network reorders chunks, and each gap costs a
   * retransmission.
   */
  #snapshotMs(): number {
    const { snapshotChunkBytes, retransmitMsInitial } = this.#swarm.cluster.options;
    const bytes = this.#cluster.up.map((replica) => replica.stateBytes()?.length ?? 0);
    const roundTrips = Math.ceil(Math.max(0, ...bytes) / snapshotChunkBytes);
    return roundTrips * (2 * CALM_NETWORK.delayMsMax + retransmitMsInitial);
  }

  /**
   * Checks that a leader that reaches only one voter (the bridge) is replaced, while all other replicas reach each
   * other. The bridge refuses to vote while it gets heartbeats, so the leader must step down by itself.
   */
  #bridgePhase(electionMs: number): void {
    const old = this.#agreedLeader();
    const voters = settledVoters(old);
    if (old === null || voters === null) return;
    const areWell = voters.every((id) => {
      const replica = this.#cluster.replicas.get(id);
      return replica?.isUp && !replica.disk.isRolledBack;
    });
    if (voters.length < 4 || !areWell || !voters.includes(old.id)) return;
    const bridge = voters.find((id) => id !== old.id);
    const isCut = (from: ReplicaId, to: ReplicaId): boolean =>
      (from === old.id || to === old.id) && from !== bridge && to !== bridge;
    this.#cluster.trace(`bridge ${bridge} to leader ${old.id}`);
    this.#cluster.network.cut(isCut);
    this.#within(electionMs, 'a majority elects although one of it hears the old leader', () => {
      // Require only a new leader, not a commit, which may take longer if a voter is still far behind.
      const { leader } = this.#cluster;
      return leader !== null && leader !== old;
    });
    this.#cluster.network.heal(isCut);
    this.#within(electionMs, 'one leader within five election timeouts', () => this.#agreedLeader() !== null);
  }

  /**
   * Checks that a leader is replaced soon if it still exchanges heartbeats but cannot replicate, because its TLS
   * streams are blocked or its disk hangs.
   */
  #uselessLeaderPhase(electionMs: number): void {
    const { handicap } = this.#swarm;
    const old = this.#agreedLeader();
    const voters = settledVoters(old);
    if (handicap === null || old === null || voters === null) return;
    const others = voters.filter((id) => id !== old.id && this.#cluster.replicas.get(id)?.isBelieved);
    // The others must be able to elect and to commit without this leader.
    if (others.length * 2 <= voters.length) return;
    const { network } = this.#cluster;
    this.#cluster.trace(`${handicap} ${old.id}`);
    if (handicap === 'hung-disk') old.disk.isHung = true;
    else network.streamsBlocked = old.id;
    const stallMs = STALL_ELECTION_TIMEOUTS * this.#swarm.cluster.options.electionTimeoutMsMax;
    this.#within(2 * stallMs + 2 * electionMs, 'a leader that is of no use gives way', () => {
      const { leader } = this.#cluster;
      if (leader === null) return false;
      if (leader === old && old.backlog < BACKLOG_MAX) this.#propose(old);
      return leader !== old;
    });
    network.streamsBlocked = null;
    old.disk.answer();
    this.#within(electionMs, 'one leader within five election timeouts', () => this.#agreedLeader() !== null);
  }

  /** Checks that the leader does not step down when a learner whose last answers were lost becomes the second voter. */
  #promotionPhase(electionMs: number): void {
    const leader = this.#agreedLeader();
    const status = leader?.status;
    if (!leader || !status || this.#swarm.hasAutopilot || status.configuration.outgoing.length > 0) return;
    const { voters, learners } = status.configuration;
    const learner = learners.find((id) => {
      const isIntact = this.#cluster.replicas.get(id)?.isBelieved === true;
      return isIntact && status.progress.get(id)?.match === status.last.index;
    });
    if (voters.length !== 1 || learner === undefined) return;
    const { network, timeline } = this.#cluster;
    this.#cluster.trace(`promote ${learner} after its answers were lost`);
    network.cut((from, to) => from === learner && to === leader.id);
    timeline.runUntil(timeline.now + this.#swarm.cluster.options.electionTimeoutMsMax);
    network.heal();
    const target = { voters: [leader.id, learner], learners: learners.filter((id) => id !== learner) };
    if (leader.changeConfiguration(target)?.kind !== 'appended') return;
    this.#within(electionMs, 'a promotion comes to its end', () => {
      return leader.status?.configuration.outgoing.length === 0 && leader.backlog === 0;
    });
    check(leader.status?.term === status.term, 'a promotion does not end a leadership', () => {
      return `replica ${leader.id} led term ${status.term} until it promoted ${learner}`;
    });
  }

  /**
   * Runs until `condition` holds, and fails with `rule` after `ms`. The time counts from the arrival of the last delayed
   * message, because each message of a former leader restarts the election timer of its receiver.
   */
  #within(ms: number, rule: string, condition: () => boolean): void {
    const { network, timeline } = this.#cluster;
    const deadline = Math.max(timeline.now, network.lastArrivalAt) + ms;
    while (timeline.now < deadline) {
      if (condition()) return;
      timeline.runUntil(timeline.now + TICK_MS);
    }
    check(condition(), rule, () => this.#cluster.up.map(describe).join('; '));
  }

  /** The leader that all reachable voters of its configuration follow in the same term, or null. */
  #agreedLeader(): SimulatedReplica | null {
    const leader = this.#cluster.leader;
    const status = leader?.status;
    if (!leader || !status) return null;
    const { voters, outgoing } = status.configuration;
    const followers = this.#cluster.up.filter(({ id }) => voters.includes(id) || outgoing.includes(id));
    const agreed = followers.every((replica) => {
      return replica.status?.leader === leader.id && replica.status.term === status.term;
    });
    return agreed ? leader : null;
  }

  #isEverywhere(leader: SimulatedReplica, index: number): boolean {
    return this.#members(leader).every((replica) => {
      // A replica with a rolled-back disk never catches up, because its peers refuse it.
      if (!replica.isBelieved) return false;
      const { last, applied } = this.#cluster.checker.logOf(replica.id);
      return applied.index >= index && applied.index === last.index;
    });
  }

  #compareStates(leader: SimulatedReplica): void {
    const logs = this.#cluster.checker;
    const expected = logs.logOf(leader.id).last;
    const state = leader.stateBytes();
    for (const replica of this.#members(leader)) {
      const { last } = logs.logOf(replica.id);
      check(last.hash === expected.hash && last.index === expected.index, 'logs are equal in the end', () => {
        return `replica ${replica.id} ends at ${last.index}, leader ${leader.id} at ${expected.index}`;
      });
      const bytes = replica.stateBytes();
      const equal = state !== null && bytes !== null && Buffer.compare(bytes, state) === 0;
      check(equal, 'equal state', () => `replicas ${replica.id} and ${leader.id} end in different states`);
    }
  }

  #members(leader: SimulatedReplica): SimulatedReplica[] {
    const { voters, learners } = this.#cluster.checker.logOf(leader.id).configuration;
    return this.#cluster.up.filter(({ id }) => voters.includes(id) || learners.includes(id));
  }
}

/**
 * The leader's voters, or null during a change of membership. Until the change is committed the others may still use the
 * previous configuration, in which every majority may need this leader.
 */
function settledVoters(leader: SimulatedReplica | null): readonly ReplicaId[] | null {
  const status = leader?.status;
  if (!status || status.configurationIndex > status.commit) return null;
  return status.configuration.outgoing.length === 0 ? status.configuration.voters : null;
}

function describe({ id, status }: SimulatedReplica): string {
  const { role, term, leader, commit, last } = status ?? {};
  return `${id} ${role} t${term} leader ${leader} commit ${commit} last ${last?.index}`;
}

/**
 * The parameters of a run: sizes, speeds, and which faults happen how often. Each seed draws new parameters (swarm
 * testing). Each kind of fault is missing in some seeds and extreme in others, because with all faults in every run,
 * one kind would mask the bugs that another kind can expose.
 */
import { type RaftOptions, raftOptions } from '../core/options.ts';
import type { ClusterParameters } from './cluster.ts';
import type { NetworkParameters } from './network.ts';
import type { Random } from './random.ts';

export const FAULTS = [
  'crash',
  'crash-all',
  'pause',
  'partition-halves',
  'partition-isolate',
  'partition-asymmetric',
  'partition-bridge',
  'disk-loss',
  'bit-flip',
  'lost-tail',
  'rollback',
  'membership',
  'clock-jump',
  'transfer',
] as const;
export type Fault = (typeof FAULTS)[number];

const DISK_FAULTS: readonly Fault[] = ['bit-flip', 'lost-tail', ...Array<Fault>(8).fill('rollback')];

export interface SwarmParameters {
  readonly cluster: ClusterParameters;
  /** Longest time between two faults, in milliseconds. */
  readonly faultEveryMsMax: number;
  /** Longest duration of a crash, pause or partition, in milliseconds. */
  readonly faultLastsMsMax: number;
  /** The faults that happen. A fault that is listed twice happens twice as often. */
  readonly faults: readonly Fault[];
  /**
   * The fault that keeps the leader from replicating in the recovery phase, to check that it is replaced; null for
   * none.
   */
  readonly handicap: 'blocked-streams' | 'hung-disk' | null;
  /**
   * The time that each sync takes on a slow disk. Most of the initial replicas have a slow disk, until the cluster
   * has replaced a leader in the recovery phase. By default no disk stays slow.
   */
  readonly slowSyncMs?: number;
  /** True if the autopilot decides about the membership; false if the membership changes at random. */
  readonly hasAutopilot: boolean;
  /** Longest time between two proposals, in milliseconds. */
  readonly proposeEveryMsMax: number;
  /** Longest time between two reads, in milliseconds. */
  readonly readEveryMsMax: number;
}

/** The share of seeds in which a kind of fault occurs. */
const PRESENT = 0.6;

export function drawSwarm(random: Random): SwarmParameters {
  const hasDatabase = random.chance(0.5);
  // Faults whose preconditions rarely hold are listed several times, so that they are attempted more often.
  const tried: readonly Fault[] = [
    ...FAULTS,
    ...Array<Fault>(3).fill('transfer'),
    ...(hasDatabase ? DISK_FAULTS : []),
  ];
  const faults = tried.filter(() => random.chance(PRESENT));
  const options = drawOptions(random);
  // Durations of faults are chosen relative to the length of an election.
  const electionMs = options.electionTimeoutMsMax;
  return {
    cluster: {
      voters: random.pick([1, 2, 3, 3, 3, 3, 4, 5, 5, 7]) ?? 3,
      learners: random.pick([0, 0, 0, 1, 3]) ?? 0,
      options,
      network: drawNetwork(random, options.heartbeatMs),
      disk: {
        hasDatabase,
        writeMsMin: 0,
        writeMsMax: Math.floor(options.heartbeatMs * (random.pick([0, 0.1, 0.2, 0.6]) ?? 0)),
        stallProbability: random.chance(0.2) ? 0.01 : 0,
        stallMs: electionMs,
      },
      snapshotEntries: random.integer(20, 200),
      snapshotPieceMsMax: Math.floor(options.heartbeatMs * (random.pick([0, 0.1, 1]) ?? 0)),
      drainsLate: random.chance(0.5),
    },
    faultEveryMsMax: Math.floor(electionMs * (random.pick([0.5, 2, 5, 10]) ?? 2)),
    faultLastsMsMax: Math.floor(electionMs * (random.pick([0.1, 1, 3]) ?? 1)),
    faults,
    hasAutopilot: random.chance(0.5),
    proposeEveryMsMax: random.integer(8, 2 * options.heartbeatMs),
    readEveryMsMax: options.heartbeatMs * (random.pick([1, 4, 16]) ?? 4),
    handicap: random.pick(['blocked-streams', 'hung-disk', null, null] as const) ?? null,
    slowSyncMs: random.chance(0.1) ? Math.floor(electionMs * (random.pick([0.15, 0.3, 1]) ?? 1)) : 0,
  };
}

/**
 * Draws the Raft options of a run. Many seeds get small windows and small messages, because most bugs show only with
 * long logs and full windows. Timeouts are mostly shorter than in production, which gives more elections per step.
 */
function drawOptions(random: Random): RaftOptions {
  const trailingEntries = random.pick([0, 1, 10, 50]) ?? 10;
  const heartbeatMs = random.pick([20, 40, 100, 250]) ?? 250;
  const sparesLearners = random.pick([false, true]) ?? true;
  return raftOptions({
    heartbeatMs,
    learnerHeartbeatMs: heartbeatMs * (sparesLearners ? 4 : 1),
    batchesForLearners: sparesLearners,
    electionTimeoutMsMin: heartbeatMs * 4,
    electionTimeoutMsMax: heartbeatMs * 8,
    // A new commit index is sent at once, because the simulated network delays messages anyway.
    commitNoticeMs: 0,
    retransmitMsInitial: Math.floor(heartbeatMs / 2),
    maxAppendBytes: random.pick([64, 300, 1_200, 65_536]) ?? 1_200,
    maxProbeBytes: random.pick([64, 1_200]) ?? 1_200,
    maxInflightMessages: random.pick([1, 2, 8, 16]) ?? 8,
    maxCommandBytes: 1_000,
    maxUncommittedBytes: random.pick([2_000, 1 << 20]) ?? 1 << 20,
    trailingEntries,
    laggingEntries: trailingEntries + (random.pick([0, 30, 100, 1_000]) ?? 100),
    snapshotRetryMs: random.pick([300, 2_000]) ?? 2_000,
    snapshotChunkBytes: random.pick([40, 200, 1 << 20]) ?? 200,
    maxSnapshotInflightBytes: random.pick([40, 400]) ?? 400,
  });
}

function drawNetwork(random: Random, heartbeatMs: number): NetworkParameters {
  return {
    dropProbability: random.chance(PRESENT) ? random.integer(1, 30) / 100 : 0,
    duplicateProbability: random.chance(PRESENT) ? random.integer(1, 50) / 100 : 0,
    delayMsMin: 0,
    delayMsMax: Math.floor(heartbeatMs * (random.pick([0, 0.05, 0.2, 0.8]) ?? 0)),
    slowProbability: random.chance(PRESENT) ? random.integer(1, 10) / 100 : 0,
    slowMsMax: heartbeatMs * random.integer(2, 40),
  };
}

/** The network after all faults have ended. */
export const CALM_NETWORK: NetworkParameters = {
  dropProbability: 0,
  duplicateProbability: 0,
  delayMsMin: 0,
  delayMsMax: 2,
  slowProbability: 0,
  slowMsMax: 2,
};

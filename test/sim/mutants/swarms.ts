/**
 * Simulation parameters for mistakes that show only under certain faults. Each swarm starts from the parameters that a
 * seed has drawn and makes these faults more frequent.
 */
import type { ClusterParameters } from '../../../raft/sim/cluster.ts';
import { Random } from '../../../raft/sim/random.ts';
import { drawSwarm, type SwarmParameters } from '../../../raft/sim/swarm.ts';

export type Swarm =
  | 'changes'
  | 'changes-and-snapshots'
  | 'copies'
  | 'late-snapshots'
  | 'learners'
  | 'paused'
  | 'promotions'
  | 'separated'
  | 'tails'
  | 'transfers';

type Shape = (drawn: SwarmParameters) => Partial<SwarmParameters>;

/** Takes snapshots often and keeps no entries before them, so that followers need snapshots. */
function withSnapshots(cluster: ClusterParameters): ClusterParameters {
  const options = { ...cluster.options, trailingEntries: 0, laggingEntries: 0, snapshotChunkBytes: 1 << 20 };
  return { ...cluster, options, snapshotEntries: 10 };
}

/** A wide range of election timeouts: elections begin early, and deposed leaders step down late. */
function withShortTimeouts(cluster: ClusterParameters): ClusterParameters {
  const times = {
    heartbeatMs: 40,
    learnerHeartbeatMs: 40,
    electionTimeoutMsMin: 100,
    electionTimeoutMsMax: 600,
  };
  const disk = { ...cluster.disk, writeMsMax: 2, stallProbability: 0 };
  return { ...cluster, options: { ...cluster.options, ...times }, disk };
}

/** Partitions that last about as long as it takes to elect another leader and to notice. */
function partitionsOf({
  cluster,
}: SwarmParameters): Pick<SwarmParameters, 'faultEveryMsMax' | 'faultLastsMsMax'> {
  const { electionTimeoutMsMax } = cluster.options;
  return { faultEveryMsMax: 4 * electionTimeoutMsMax, faultLastsMsMax: 3 * electionTimeoutMsMax };
}

const SWARMS: Readonly<Record<Swarm, Shape>> = {
  changes: () => ({ faults: ['membership', 'membership', 'crash', 'partition-halves'] }),
  'changes-and-snapshots': (drawn) => ({
    ...partitionsOf(drawn),
    cluster: withSnapshots(drawn.cluster),
    faults: ['membership', 'membership', 'partition-isolate'],
  }),
  /** Disks are copied and then left in peace, for long enough that every voter must know of later writes. */
  copies: ({ cluster }) => ({
    cluster: {
      ...cluster,
      voters: 3,
      learners: 0,
      options: { ...withShortTimeouts(cluster).options, heartbeatMs: 10 },
      disk: { ...cluster.disk, hasDatabase: true, writeMsMax: 2, stallProbability: 0 },
    },
    slowSyncMs: 0,
    faults: ['rollback'],
    faultEveryMsMax: 4_000,
    hasAutopilot: false,
    proposeEveryMsMax: 20,
  }),
  /** Many messages arrive twice, and some of the copies late. */
  'late-snapshots': (drawn) => ({
    ...partitionsOf(drawn),
    cluster: {
      ...withSnapshots(drawn.cluster),
      network: { ...drawn.cluster.network, duplicateProbability: 0.5, slowProbability: 0.1 },
    },
    faults: ['partition-isolate', 'crash'],
  }),
  learners: (drawn) => ({
    cluster: { ...drawn.cluster, voters: 3, learners: 3 },
    faults: ['crash', 'crash-all', 'partition-halves'],
  }),
  /** A leader that stops while answers to it are under way, and continues when another one leads. */
  paused: ({ cluster }) => ({
    cluster: {
      ...withShortTimeouts(cluster),
      voters: 3,
      network: {
        ...cluster.network,
        dropProbability: 0,
        delayMsMax: 4,
        slowProbability: 0.05,
        slowMsMax: 200,
      },
      drainsLate: false,
    },
    slowSyncMs: 0,
    faults: ['pause'],
    faultEveryMsMax: 600,
    faultLastsMsMax: 600,
    proposeEveryMsMax: 4,
    readEveryMsMax: 10,
  }),
  /** One voter and a learner, which is promoted at the end. */
  promotions: ({ cluster }) => ({
    cluster: { ...cluster, voters: 1, learners: 1 },
    faults: [],
    hasAutopilot: false,
  }),
  /** A leader that is cut off and does not know yet that another one commits; answers that come late. */
  separated: (drawn) => ({
    ...partitionsOf(drawn),
    cluster: {
      ...drawn.cluster,
      voters: 3,
      network: { ...drawn.cluster.network, dropProbability: 0, slowProbability: 0.1 },
    },
    faults: ['partition-isolate', 'partition-asymmetric', 'transfer'],
    proposeEveryMsMax: 10,
    readEveryMsMax: 10,
  }),
  /** Leaders that keep appending alone, so that logs differ by much. */
  tails: (drawn) => ({
    ...partitionsOf(drawn),
    cluster: { ...withSnapshots(drawn.cluster), voters: 3 },
    faults: ['partition-isolate', 'partition-halves', 'crash-all'],
    proposeEveryMsMax: 4,
  }),
  transfers: () => ({ faults: ['transfer', 'disk-loss', 'crash'] }),
};

/**
 * All parameters of a run, from one draw. The simulator would fill gaps from a draw of its own, whose disks may be too slow
 * for these timeouts to elect a leader.
 */
export function swarmOf(name: Swarm, seed: number): SwarmParameters {
  const drawn = drawSwarm(new Random(seed));
  return { ...drawn, ...SWARMS[name](drawn) };
}

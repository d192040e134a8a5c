/** What the comparison of histories costs the voters of a large cluster. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { type ReplicaId, toReplicaId } from '../../../../raft/index.ts';
import { peersToCompare } from '../../../../src/cluster/recovery/history-schedule.ts';
import { HistoryWatch } from '../../../../src/cluster/recovery/history-watch.ts';
import type { Replica } from '../../../../src/cluster/replica/replica.ts';
import type { RpcRequest } from '../../../../src/cluster/rpc/rpc.ts';
import { positionOf } from '../../../../src/cluster/trust/history-comparison.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster, member } from '../../../support/samples/cluster-state.ts';
import { useFakeTime } from '../fixtures.ts';

useFakeTime();

const MINUTE_MS = 60_000;
const HOSTS = Array.from({ length: 1_003 }, (_, i) => member(i + 1));
const IDS = HOSTS.map(({ replicaId }) => replicaId);
const STATE = { ...cluster(1).state, members: new Map(HOSTS.map((host) => [host.nodeId, host])) };
const CONFIGURATION = { voters: IDS.slice(0, 3), outgoing: [], learners: IDS.slice(3) };

/** Lets promises settle once a second, which is much faster than after each timer. */
async function advance(ms: number): Promise<void> {
  for (let elapsedMs = 0; elapsedMs < ms; elapsedMs += 1_000) {
    vi.advanceTimersByTime(1_000);
    await vi.advanceTimersByTimeAsync(0);
  }
}

/** The watches of 50 of the 1,000 learners, with evenly spread turns. The voters are always ahead of them. */
function startLearners(leader: ReplicaId | null) {
  const { voters, learners } = CONFIGURATION;
  const load = { connections: 0, requests: [] as RpcRequest[] };
  const listeners: ((peer: ReplicaId) => void)[] = [];
  let isConnected = false;
  const { log } = recordingLog();
  const random = vi.spyOn(Math, 'random');
  const watches = learners.slice(0, 50).map((id, i) => {
    random.mockReturnValue(i / 50);
    const replica = {
      id,
      state: STATE,
      raft: {
        role: 'learner',
        term: 1,
        leader,
        applied: 1,
        last: { index: 1 },
        configuration: CONFIGURATION,
      },
      conflictWith: null,
      removedBy: null,
      sessions: { isHeld: false, onChange: (listener: () => void) => listeners.push(listener) },
      onChange: () => undefined,
      until: async () => undefined,
      peers: () => voters.map((voter) => ({ replica: voter })),
      isVoter: (peer: ReplicaId) => voters.includes(peer),
      reachesAgent: () => isConnected,
      /** Only a request that opens its own connection needs the key. */
      get identity() {
        load.connections += 1;
        throw new Error('no network');
      },
      async ask(_: ReplicaId, request: RpcRequest): Promise<unknown> {
        load.requests.push(request);
        const ahead = { lastIndex: 9, stateIndex: 9, appliedIndex: 9, digest: 'of a later state' };
        return {
          kind: 'history',
          sender: 'member',
          position: { ...positionOf(replica.raft, STATE, false), ...ahead },
        };
      },
    } as unknown as Replica;
    return new HistoryWatch(replica, {
      log,
      onDiverged: () => undefined,
      onReplaced: () => undefined,
      hasStopped: () => false,
    });
  });
  random.mockRestore();
  onTestFinished(async () => {
    for (const watch of watches) await watch[Symbol.asyncDispose]();
  });
  function connect(): void {
    isConnected = true;
    for (const listener of listeners) for (const voter of voters) listener(voter);
  }
  return { load, connect, problems: () => watches.flatMap((watch) => watch.problems) };
}

test.each([
  { situation: 'with a leader', leader: toReplicaId(2) },
  { situation: 'without a leader', leader: null },
])('1,000 learners $situation wait for their sessions, and then compare in turns', async ({ leader }) => {
  const { load, connect, problems } = startLearners(leader);
  await advance(2 * MINUTE_MS);
  expect(load.connections).toBe(0);
  connect();
  await advance(MINUTE_MS);
  // A fifth have their regular turn, and a fifth one for the new session.
  expect(load.requests).toHaveLength(20);
  expect(load.requests.filter((request) => 'wantsInventory' in request)).toEqual([]);
  expect(problems()).toEqual([]);
});

test.each([
  { voters: [1, 2, 3], dialled: [] },
  { voters: [4, 2, 3], dialled: [1] },
  { voters: [900, 901, 902], dialled: [1, 2, 3] },
])(
  'the leader of the voters $voters opens connections to $dialled of 1,000 unreachable learners',
  ({ voters, dialled }) => {
    const leader = {
      id: voters[0],
      state: STATE,
      raft: { role: 'leader', configuration: { voters, learners: IDS.filter((id) => !voters.includes(id)) } },
      removedBy: null,
      sessions: { isHeld: false },
      peers: () => IDS.map((replica) => ({ replica })),
      isVoter: (peer: ReplicaId) => voters.includes(peer),
      reachesAgent: () => false,
    };
    expect(peersToCompare(leader as unknown as Replica)).toEqual(dialled);
  },
);

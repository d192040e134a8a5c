/** A voter that has no time for its learners: the options `hasManyPeers` and `waitsItsTurn`, over real connections. */
import { afterEach, expect, it, vi } from 'vitest';
import { toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { connectAnonymous } from '../../../../raft/index.ts';
import { HANDSHAKE_TIMEOUT_MS, UNPROVEN_CONNECTIONS_MAX } from '../../../../raft/limits.ts';
import { HandshakeQueue } from '../../../../raft/transport/handshake-queue.ts';
import { TurnQueue } from '../../../../raft/transport/turn-queue.ts';
import { until } from '../../../support/eventually.ts';
import { heartbeat, isConnected } from '../../../support/raft/members.ts';
import { cluster, connected, events, eventually } from '../../../support/raft/pairs.ts';

const VOTER = toReplicaId(1);
const OTHER_VOTER = toReplicaId(2);
const LEARNER = toReplicaId(3);
const WAITS = { waitsItsTurn: () => true, prefersSession: () => true };

afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
});

/** Starts a voter that dials nobody. */
async function startVoter(size = 3) {
  const members = await cluster(size);
  const voter = await members.start(VOTER, {
    hasManyPeers: () => true,
    connectsByItself: (peer) => peer !== OTHER_VOTER,
    prefersSession: () => true,
    endpointsOf: () => [],
  });
  voter.transport.setPeers(members.ids);
  async function startCaller(id = LEARNER, options: object = WAITS) {
    const caller = await members.start(id, options);
    caller.transport.setPeers([VOTER]);
    return caller;
  }
  return { members, voter, startCaller, queued: vi.spyOn(HandshakeQueue.prototype, 'add') };
}

/** Holds back all work of low priority until `end`. */
function overload() {
  const tasks: (() => void)[] = [];
  const run = vi.spyOn(TurnQueue.prototype, 'run').mockImplementation((task) => {
    tasks.push(task);
    return false;
  });
  const end = (): void => {
    run.mockRestore();
    for (const task of tasks) task();
  };
  return { tasks, end };
}

/** Returns a function that moves the monotonic clock ahead. */
function useClock(): (ms: number) => void {
  const now = performance.now.bind(performance);
  let aheadMs = 0;
  vi.spyOn(performance, 'now').mockImplementation(() => now() + aheadMs);
  return (ms) => {
    aheadMs += ms;
  };
}

it('admits a voter and a joining host ahead of many learners, and then each learner at its first attempt', async () => {
  const { members, voter, startCaller, queued } = await startVoter(UNPROVEN_CONNECTIONS_MAX + 5);
  const load = overload();
  const learners = [];
  for (const id of members.ids.slice(2)) learners.push(await startCaller(id));
  await eventually(() => expect(queued).toHaveBeenCalledTimes(learners.length));

  await connected(await startCaller(OTHER_VOTER, {}), VOTER);
  const endpoint = { host: '127.0.0.1', port: voter.transport.port };
  using joiner = await connectAnonymous(endpoint, { verify: () => true });
  expect(String(await joiner.request(Buffer.from('join')))).toContain('join');
  expect(voter.transport.connectedReplicas()).toEqual([OTHER_VOTER]);
  expect(learners[0]?.transport.peer(VOTER)?.waitsAt).toEqual(endpoint);
  await expect(voter.transport.request(LEARNER, Buffer.from('status'))).rejects.toThrow(
    'has not connected yet',
  );

  load.end();
  for (const learner of learners) await connected(learner, VOTER);
  expect(learners.flatMap(events)).not.toContain('dial-failed');
});

it('keeps a learner waiting beyond the usual timeout', async () => {
  const { startCaller, queued } = await startVoter();
  const load = overload();
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  const learner = await startCaller();
  await eventually(() => expect(queued).toHaveBeenCalled());
  vi.advanceTimersByTime(2 * HANDSHAKE_TIMEOUT_MS);
  load.end();
  await connected(learner, VOTER);
  expect(events(learner)).not.toContain('dial-failed');
});

it('spends no handshake on a learner that has stopped waiting', async () => {
  const { startCaller, queued } = await startVoter();
  overload();
  const learner = await startCaller();
  await eventually(() => expect(queued.mock.contexts[0]).toHaveProperty('isEmpty', false));
  await learner.transport.close();
  await eventually(() => expect(queued.mock.contexts[0]).toHaveProperty('isEmpty', true));
});

it("serves another voter at once, and a learner's messages later in their order", async () => {
  const { voter, startCaller } = await startVoter();
  const learner = await startCaller();
  const other = await startCaller(OTHER_VOTER, {});
  await connected(learner, VOTER);
  const load = overload();
  voter.transport.send(heartbeat(VOTER, LEARNER, 1));
  const sent = [1, 2, 3].map((sequence) => heartbeat(LEARNER, VOTER, sequence));
  for (const message of sent) {
    learner.transport.send(message);
    await other.transport.request(VOTER, Buffer.from('status'));
  }
  expect([voter.received, learner.received]).toEqual([[], []]);
  expect(load.tasks).toHaveLength(2);
  load.end();
  await eventually(() => expect(voter.received).toEqual(sent));
  await eventually(() => expect(learner.received).toHaveLength(1));
});

it("takes a learner's report of a rollback although the connection closes before its turn", async () => {
  const { members, voter } = await startVoter();
  voter.transport.position = () => ({ writeSequence: 8, term: toTerm(1) });
  voter.transport.onRolledBack = vi.fn();
  overload();
  const learner = await members.start(LEARNER);
  learner.transport.recall(new Map([[VOTER, { writeSequence: 9, term: toTerm(1) }]]));
  learner.transport.setPeers([VOTER]);
  await eventually(() => expect(voter.transport.onRolledBack).toHaveBeenCalled());
});

it('refuses a rolled-back learner that has waited', async () => {
  const { voter, startCaller } = await startVoter();
  voter.transport.recall(new Map([[LEARNER, { writeSequence: 9, term: toTerm(1) }]]));
  const learner = await startCaller();
  learner.transport.position = () => ({ writeSequence: 8, term: toTerm(1) });
  await eventually(() => expect(events(learner)).toContain('rolled-back'));
  expect(isConnected(voter, LEARNER)).toBe(false);
});

it('pauses ever longer before it repeats a refused handshake, until the network changes', async () => {
  const { members, startCaller, queued } = await startVoter();
  members.publicKeys.delete(LEARNER);
  let nowMs = performance.now();
  vi.spyOn(performance, 'now').mockImplementation(() => nowMs);
  const learner = await startCaller();
  for (let second = 0; second < 30; second++) {
    await expect(learner.transport.request(VOTER, Buffer.from('status'))).rejects.toThrow();
    nowMs += 1_001;
  }
  // After 0, 1, 2, 4, 8 and 16 seconds.
  expect(queued).toHaveBeenCalledTimes(6);
  members.publicKeys.set(LEARNER, members.node(LEARNER).publicKey);
  learner.transport.checkSession(VOTER);
  await connected(learner, VOTER);
});

it('keeps its place through a check of the session, and leaves it when the voter has moved', async () => {
  const { members, startCaller, queued } = await startVoter();
  const advance = useClock();
  overload();
  const learner = await startCaller();
  await eventually(() => expect(queued).toHaveBeenCalled());
  advance(1_000);
  learner.transport.checkSession(VOTER);
  const moved = await members.start(VOTER);
  members.setEndpoint(VOTER, moved.transport.port);
  await eventually(() => expect(queued.mock.contexts.at(-1)).not.toBe(queued.mock.contexts[0]));
  expect(queued).toHaveBeenCalledTimes(2);
});

it('keeps a session whose frames wait for longer than a session may be silent', async () => {
  const { voter, startCaller } = await startVoter();
  const advance = useClock();
  const learner = await startCaller();
  await connected(learner, VOTER);
  const load = overload();
  const response = learner.transport.request(VOTER, Buffer.from('lists'));
  await eventually(() => expect(load.tasks).toHaveLength(1));
  voter.transport.checkSession(LEARNER);
  for (let round = 0; round < 3; round++) {
    advance(7_000);
    await eventually(() => expect(learner.transport.peer(VOTER)?.lastHeardMs).toBeLessThan(7_000));
  }
  load.end();
  expect(String(await response)).toContain('lists');
});

it('tells a learner of a disk write although requests never let the session fall idle', async () => {
  const { voter, startCaller } = await startVoter();
  const advance = useClock();
  const learner = await startCaller();
  await connected(learner, VOTER);
  let seen: number | undefined;
  learner.transport.onSeen = (positions) => {
    seen = positions.get(VOTER)?.writeSequence;
  };
  voter.transport.position = () => ({ writeSequence: 7, term: toTerm(1) });
  await until('the learner knows of the write', async () => {
    advance(1_000);
    await learner.transport.request(VOTER, Buffer.from('lists'));
    return seen === 7;
  });
});

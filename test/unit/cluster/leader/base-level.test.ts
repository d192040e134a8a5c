/** When an agent raises a cluster to the level that every supported release knows. */
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/index.ts';
import { BaseLevel, type RaisingReplica } from '../../../../src/cluster/leader/base-level.ts';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { EXIT } from '../../../../src/lib/errors.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { fakeError } from '../../../support/fakes/fake-error.ts';
import { cluster, joinCommand, node } from '../../../support/samples/cluster-state.ts';
import { changeEvents } from '../fixtures.ts';

const [OTHER_VOTER, OLD] = [toReplicaId(2), toReplicaId(3)];

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Host 1 of three at level 5. `old` says who has a session with host 3, which may lack the level. */
function start(isVoter: boolean, old: 'upgraded' | 'absent' | 'connected' | 'connected elsewhere') {
  const log = cluster(3);
  const world = {
    old,
    refusal: null as 'thrown' | 'returned' | 'no quorum' | null,
    isVoterSilent: false,
    surveys: 0,
    onBarrier: () => {},
    onSurvey: () => {},
  };
  const proposed: Proposal[] = [];
  const replica: RaisingReplica = {
    identity: { nodeId: node(1) },
    get state() {
      return log.state;
    },
    raft: {
      leader: OTHER_VOTER,
      configuration: { voters: [toReplicaId(1), OTHER_VOTER], learners: [OLD], outgoing: [] },
    },
    levels: {
      async obstacles() {
        world.surveys += 1;
        world.onSurvey();
        const obstacle = {
          replicaId: OLD,
          name: 'old',
          isOutdated: true,
          isResponding: world.old === 'connected',
        };
        return world.old === 'upgraded' ? [] : [obstacle];
      },
    },
    isVoter: () => isVoter,
    sessions: {
      with: (id) =>
        id === OTHER_VOTER || (id === OLD && world.old === 'connected') ? { openedMs: 1 } : null,
    },
    ask: async () =>
      world.isVoterSilent
        ? undefined
        : {
            kind: 'whereabouts',
            known:
              world.old === 'connected elsewhere'
                ? [{ replica: OLD, endpoint: { host: '192.0.2.3', port: 1 } }]
                : [],
          },
    readBarrier: async () => world.onBarrier(),
    async propose(proposal) {
      proposed.push(proposal);
      const error = fakeError(
        'feature-level',
        world.refusal === 'no quorum' ? EXIT.noQuorum : EXIT.usage,
        'Too old.',
        'Upgrade.',
      );
      if (world.refusal === 'returned') return { result: { kind: 'refused', refusal: error.refusal } };
      if (world.refusal !== null) throw error;
      return {
        result: log.apply({ kind: 'raise-level', featureLevel: proposal.kind === 'raise-level' ? 11 : 9 }),
      };
    },
    onChange: changeEvents().onChange,
  };
  const { log: logger, events } = recordingLog();
  const baseLevel = new BaseLevel(replica, logger);
  onTestFinished(() => baseLevel[Symbol.asyncDispose]());
  const levelAfter = async (seconds: number): Promise<number> => {
    await vi.advanceTimersByTimeAsync(seconds * 1_000);
    return log.state.featureLevel;
  };
  return { log, world, proposed, levelAfter, events };
}

test('a voter raises the level at once, and only once, if all members were last seen to support it', async () => {
  const { levelAfter, proposed } = start(true, 'upgraded');
  expect(await levelAfter(0)).toBe(11);
  await levelAfter(600);
  expect(proposed).toHaveLength(1);
});

test.each(['connected', 'connected elsewhere'] as const)(
  'an older member that is %s keeps the level down',
  async (old) => {
    expect(await start(true, old).levelAfter(600)).toBe(5);
  },
);

test('an older member is skipped only after an absence that a restart does not explain', async () => {
  const { levelAfter, world } = start(true, 'absent');
  expect(await levelAfter(8)).toBe(5);
  world.old = 'connected';
  await levelAfter(4);
  world.old = 'absent';
  expect(await levelAfter(8)).toBe(5);
  expect(await levelAfter(6)).toBe(11);
});

test('the members are not surveyed again while the older one keeps its session', async () => {
  const { levelAfter, world } = start(true, 'connected');
  await levelAfter(600);
  expect(world.surveys).toBe(1);
  world.old = 'upgraded';
  expect(await levelAfter(2)).toBe(11);
});

test('time without a quorum does not count as an absence', async () => {
  const { levelAfter, world } = start(true, 'absent');
  await levelAfter(1);
  world.onBarrier = () => {
    throw fakeError('no-quorum', EXIT.noQuorum, 'No quorum.', 'Wait.');
  };
  await levelAfter(60);
  world.onBarrier = () => {};
  expect(await levelAfter(8)).toBe(5);
  expect(await levelAfter(6)).toBe(11);
});

test('a member is not absent while a connected voter does not say whom it reaches', async () => {
  const { levelAfter, world } = start(true, 'absent');
  world.isVoterSilent = true;
  expect(await levelAfter(600)).toBe(5);
});

test('the members are surveyed again if a host has joined meanwhile', async () => {
  const { levelAfter, log, world } = start(true, 'upgraded');
  world.onSurvey = () => {
    world.onSurvey = () => {
      world.old = 'connected';
    };
    log.expect('joined', joinCommand(4));
  };
  expect(await levelAfter(60)).toBe(5);
});

test('a learner asks for the level with a resume of its own host', async () => {
  const { levelAfter, proposed } = start(false, 'absent');
  expect(await levelAfter(600)).toBe(9);
  expect(proposed).toEqual([{ kind: 'member-drain', nodeId: node(1), drained: false }]);
});

test('a learner does not end a drain that its own log has not shown yet', async () => {
  const { levelAfter, log, world, proposed } = start(false, 'absent');
  world.onBarrier = () => void log.apply({ kind: 'raise-level', featureLevel: 9 });
  await levelAfter(600);
  expect(proposed).toEqual([]);
});

test('a learner that is refused asks ever less often', async () => {
  const { levelAfter, world, proposed } = start(false, 'connected');
  world.refusal = 'thrown';
  await levelAfter(3_600);
  expect(proposed.length).toBeGreaterThan(5);
  expect(proposed.length).toBeLessThan(20);
});

test.each([
  ['thrown', 1],
  ['returned', 1],
  ['no quorum', 0],
] as const)('an error that is %s is logged %i times, by a learner as by a voter', async (refusal, count) => {
  for (const isVoter of [false, true]) {
    const { levelAfter, world, events } = start(isVoter, 'upgraded');
    world.refusal = refusal;
    await levelAfter(60);
    expect(events).toEqual(Array(count).fill({ event: 'level-kept', fields: { fix: 'Upgrade.' } }));
  }
});

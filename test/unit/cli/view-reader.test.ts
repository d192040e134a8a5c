/** The requests with which the web UI reads its view of the hosts. */
import { describe, expect, test } from 'vitest';
import type { AgentApi } from '../../../src/api/protocol.ts';
import type { RaftStatus, Status } from '../../../src/api/status.ts';
import { viewReader } from '../../../src/cli/view-reader.ts';
import type { Restrictions } from '../../../src/config/restrictions.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { fakeAgent, hostB } from '../../support/fakes/fake-agent.ts';
import { healthy, raft } from '../../support/samples/status.ts';

function readerOf(agent: AgentApi, requests: string[] = []): ReturnType<typeof viewReader> {
  return viewReader((method, params) => {
    requests.push(method);
    return agent[method](params, { signal: new AbortController().signal });
  });
}

test('each read of two hosts takes two requests', async () => {
  const requests: string[] = [];
  const read = readerOf(fakeAgent(), requests);
  expect((await read()).hosts).toMatchObject([{ health: 'healthy' }, { health: 'silent' }]);
  await read();
  expect(requests).toEqual(['overview', 'hostStatus', 'overview', 'hostStatus']);
});

test("the view's settings change with every option of a network", async () => {
  const settingsWith = async (options: Restrictions): Promise<string> => {
    const network = { id: '1', name: 'shop', subnet: toCidr('10.6.0.0/16'), internal: false, removingOn: [] };
    const agent = fakeAgent();
    const overview = await agent.overview({}, { signal: new AbortController().signal });
    const networks = [{ ...network, ...options }];
    return (await readerOf({ ...agent, overview: async () => ({ ...overview, networks }) })()).settings;
  };
  const all = await Promise.all([{}, {}, { policy: 'enforce' as const }, { allowTo: [] }].map(settingsWith));
  expect(all.map((each) => all.indexOf(each))).toEqual([0, 0, 2, 3]);
});

test('the fault of a missing quorum advises no recovery', async () => {
  const status = buildStatus({ ...healthy, raft: { ...raft, leader: null, missingVoters: [hostB] } });
  const { faults } = await readerOf(fakeAgent({ status: async () => status }))();
  expect(status.problems[0]?.fix).toContain('recover');
  expect(faults).toMatchObject([{ code: 'no-quorum', fix: expect.not.stringContaining('recover') }]);
});

describe('the other hosts query the voters', () => {
  const sound = buildStatus({ ...healthy, voting: { failureTolerance: 1, disconnected: [], blocked: [] } });
  const withRaft = (raft: Partial<RaftStatus>) => ({ ...sound, raft: { ...sound.raft, ...raft } });
  const withClosedPort = (role: 'voter' | 'requested') => {
    const blocked = [{ ...hostB, address: toIp('10.0.0.12'), port: 6473, role, from: ['host-a'] }];
    return buildStatus({ ...healthy, voting: { failureTolerance: 1, disconnected: [], blocked } });
  };

  /** Whether the other host has queried the voters, for one read with each of these statuses of this host. */
  async function queriesOf(statuses: readonly Status[]): Promise<readonly boolean[]> {
    const queries: boolean[] = [];
    let own = sound;
    const read = readerOf(
      fakeAgent({
        status: async () => own,
        hostStatus: async ({ withoutVoting }) => {
          queries.push(withoutVoting !== true);
          return { status: sound, reason: null };
        },
      }),
    );
    for (own of statuses) await read();
    return queries;
  }

  test('not while this host finds them sound', async () => {
    expect(await queriesOf([sound, sound])).toEqual([false, false]);
  });

  test.each([
    ['cannot tell that all are connected', withRaft({ failureTolerance: 0 })],
    ['has no leader', withRaft({ leader: null })],
    ['is a learner', withRaft({ role: 'learner' })],
    ['knows a voter that accepts nobody', withClosedPort('voter')],
    ['knows a blocked promotion', withClosedPort('requested')],
  ])('in the read after one in which this host %s', async (_, suspect) => {
    expect(await queriesOf([sound, suspect, sound, sound])).toEqual([false, false, true, false]);
  });
});

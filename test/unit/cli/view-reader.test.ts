/** The requests with which the web UI reads its view of the hosts. */
import { describe, expect, test } from 'vitest';
import type { AgentApi } from '../../../src/api/protocol.ts';
import type { RaftStatus, Status } from '../../../src/api/status.ts';
import { viewReader } from '../../../src/cli/view-reader.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { fakeAgent, hostB } from '../../support/fakes/fake-agent.ts';
import { healthy } from '../../support/samples/status.ts';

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

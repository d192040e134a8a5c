/** What hosts report about their named networks. */

import { describe, expect, test, vi } from 'vitest';
import type { NetworkHost } from '../../../../../src/api/networks.ts';
import { problem } from '../../../../../src/api/problems/catalogue.ts';
import type { NetworkOnHost } from '../../../../../src/dataplane/networks/host-networks.ts';
import { becomes } from '../../../../support/eventually.ts';
import type { Expected } from '../../../../support/expected.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { plantResponse, present, useSpiedCluster } from '../spied-cluster.ts';

const FAILURE = problem('policy-not-applied', { reason: 'no nft' });

let a: TestHost;
let b: TestHost;

useSpiedCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create shop --subnet 10.200.0.0/16 --policy enforce --egress internet');
  await a.text('network create blog --subnet 10.201.0.0/16 --internal');
});

function inspects(host: TestHost, network: string, hosts: Expected<readonly NetworkHost[]>) {
  return becomes(`${network} on ${host.name}`, () => host.ask('networkInspect', { network }), { hosts });
}

const idOf = (name: string) => present(replicaOf(a).state?.networks.find((each) => each.name === name)).id;

test('status lists the networks by name, with the slice of this host', async () => {
  const networks = [
    {
      id: idOf('blog'),
      name: 'blog',
      subnet: '10.201.0.0/16',
      internal: true,
      policy: 'open',
      egress: 'all',
    },
    {
      name: 'shop',
      slice: '10.200.2.0/24',
      gateway: '10.200.2.1',
      state: 'ready',
      policy: 'enforce',
      egress: 'internet',
    },
  ];
  await becomes('the networks', () => b.status(), { networks });
});

test('a new network avoids the ranges that another host uses', async () => {
  b.docker.createNetwork('legacy', '10.202.7.0/24');
  expect((await a.error('network create wiki --subnet 10.202.0.0/16')).text).toMatch(
    /10\.202\.7\.0\/24.* on host b/,
  );
});

describe('network inspect', () => {
  test('lists the running containers first, and the findings of each host', async () => {
    b.docker.createProjectNetwork('wiki', '172.20.0.0/16');
    await b.runContainer('archive', { networks: ['shop'] });
    await b.runContainer('wiki', { networks: ['wiki_default', 'shop'], compose: 'wiki/web' });
    b.docker.stopContainer('archive');
    await inspects(a, 'shop', [
      {
        node: { name: 'a' },
        slice: '10.200.1.0/24',
        state: 'ready',
        reason: null,
        rulesRefused: undefined,
        containers: [],
        bypasses: [],
      },
      {
        containers: [{ name: 'wiki' }, { name: 'archive', running: false }],
        bypasses: [{}],
        nameClashes: [],
        projects: { unlisted: ['wiki'] },
      },
    ]);
    await inspects(a, 'blog', [{ projects: undefined }, { projects: undefined }]);
  });

  test('on a learner knows only that host', async () => {
    await inspects(b, 'blog', [
      { state: 'unknown', gateway: '10.201.1.1', reason: null, containers: null },
      { state: 'ready' },
    ]);
  });

  test('tells a host that does not respond from one that has not received the network', async () => {
    vi.spyOn(present(b.agent.extras.networks), 'inspect').mockResolvedValue(undefined);
    await inspects(a, 'blog', [{ state: 'ready' }, { state: 'pending', containers: [] }]);
    plantResponse(a, 'network-state', undefined);
    await inspects(a, 'blog', [{ state: 'ready' }, { state: 'unreachable', containers: null }]);
  });

  test.each<[Partial<NetworkOnHost>, string | null, Expected<NetworkHost>]>([
    [{ state: 'no-slice' }, null, { reason: /no room/, rulesRefused: undefined }],
    [{ state: 'conflict' }, null, { reason: /overlaps/ }],
    [{ state: 'isolated' }, null, { reason: null }],
    [{ state: 'isolated' }, 'Docker has failed.', { reason: 'Docker has failed.' }],
    [
      { state: 'closed', failure: FAILURE },
      'Docker has failed.',
      { reason: FAILURE.text, rulesRefused: true },
    ],
  ])('gives the reason for a failed network with the placement %j', async (placement, reason, expected) => {
    const { networks } = a.agent.extras;
    const { dataPlane } = a.agent.network;
    const list = dataPlane.networks.list.map((each) =>
      each.network.name === 'blog' ? { ...each, ...placement } : each,
    );
    vi.spyOn(dataPlane.networks, 'list', 'get').mockReturnValue(list);
    vi.spyOn(present(networks), 'inspect').mockResolvedValue({ state: 'failed', reason, containers: [] });
    await inspects(a, 'blog', [{ ...expected, state: 'failed' }, { state: 'ready' }]);
  });

  test('waits for the firewall on a host without Docker only while the network is pending', async () => {
    const { networks } = a.agent.extras;
    const { dataPlane } = a.agent.network;
    const flush = vi.spyOn(dataPlane, 'flush');
    const respond = () => a.agent.cluster.respond({ method: 'network-state', id: idOf('blog') });
    const states = vi
      .spyOn(present(networks), 'states', 'get')
      .mockReturnValue(new Map([[idOf('blog'), 'no-docker']]));
    await respond();
    const pending = dataPlane.networks.list.map((each) => ({ ...each, state: 'pending' as const }));
    vi.spyOn(dataPlane.networks, 'list', 'get').mockReturnValue(pending);
    await respond();
    states.mockRestore();
    await respond();
    expect(flush).toHaveBeenCalledOnce();
  });
});

describe('after a change, a network is', () => {
  function stateOf(name: string, entriesAhead = 0): Promise<object> {
    const applied = present(replicaOf(a).state).index + entriesAhead;
    return a.agent.cluster.respond({ method: 'network-state', id: idOf(name), applied });
  }
  const becomesReady = (name: string) => becomes(name, () => stateOf(name), { state: 'ready' });
  const failed = { state: 'failed', reason: FAILURE.text, rulesRefused: true, containers: null };
  const becomesFailed = (name: string) => becomes(name, () => stateOf(name), failed);

  test('pending until the host has applied the log and written its rules', async () => {
    const flushes = [vi.spyOn(a.agent.network.dataPlane, 'flush'), vi.spyOn(a.agent.extras.egress, 'flush')];
    await becomesReady('shop');
    for (const flush of flushes) expect(flush).toHaveBeenCalled();
    expect(await stateOf('shop', 1)).toEqual({ state: 'pending', reason: null, containers: null });
    vi.spyOn(present(a.agent.extras.services), 'flushPolicies').mockResolvedValue(false);
    expect(await stateOf('shop')).toMatchObject({ state: 'pending' });
    await becomesReady('blog');
  });

  test('failed if its policy is refused, which spares networks without one', async () => {
    vi.spyOn(present(a.agent.extras.enforcer), 'failureOn').mockReturnValue(FAILURE);
    await becomesFailed('shop');
    await becomesReady('blog');
  });

  test('failed if the rules for its projects or for all networks are refused', async () => {
    vi.spyOn(a.agent.extras.egress, 'failureOn').mockImplementation((id) =>
      id === idOf('shop') ? FAILURE : null,
    );
    await becomesFailed('shop');
    await becomesReady('blog');
    vi.spyOn(a.agent.network.dataPlane, 'networkRulesFailure', 'get').mockReturnValue(FAILURE);
    await becomesFailed('blog');
  });
});

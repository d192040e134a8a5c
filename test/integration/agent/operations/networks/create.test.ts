/** `network create`, `ls` and `inspect`. */

import { expect, test, vi } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { createNetwork, inspectNetwork } from '../../../../../src/agent/operations/networks/networks.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import { HOST_ACCESS_HOSTS_MAX } from '../../../../../src/config/limits.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { operationOn, respondWith } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { node } from '../../../../support/samples/cluster-state.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], (hosts) => ({ vps, nas } = hosts), {
  config: { Network: '10.5.0.0/16', NetworkPool: '10.8.0.0/14' },
});
testsAreSteps();

const plain = (name: string) => ({ name, subnet: null, internal: false });

test('a network gets a range that no host uses, and is in Docker on all hosts when the command returns', async () => {
  nas.docker.createNetwork('legacy', '10.8.3.0/24');
  expect(await vps.json('network create shop')).toMatchObject({
    id: expect.stringMatching(/^[0-9a-f]{10}$/),
    name: 'shop',
    subnet: '10.9.0.0/16',
    internal: false,
    policy: 'open',
    egress: 'all',
    hostAccess: [],
    shareLabels: [],
    hosts: ['nas', 'vps'].map((name) => ({ node: { name }, state: 'ready', containers: [] })),
    notices: [],
    changed: true,
  });
  for (const { docker } of [vps, nas]) expect(docker.networks.map(({ Name }) => Name)).toContain('shop');
});

test.each([
  ['shop', errorWith('network-exists', 7, 'shop')],
  ['x --subnet 10.9.0.0/20', errorWith('network-range-in-use', 7, 'shop')],
  ['x --subnet 10.8.0.0/20', errorWith('network-range-in-use', 7, 'the Docker network legacy on host nas')],
  ['x --subnet 10.9.0.0/20 --if-needed', errorWith('network-range-in-use', 7)],
  ['x --host-access=nobody', errorWith('no-such-member', 1, 'nobody')],
  ['x --egress internet --allow-to wiki=192.168.1.5', errorWith('usage', 2, 'wiki', '--policy enforce')],
  ['shop --if-needed --internal', errorWith('settings-differ', 7, '--internal is false')],
  ['shop --if-needed --subnet 10.99.0.0/16', errorWith('settings-differ', 7, '--subnet is 10.9.0.0/16')],
  ['shop --if-needed --host-access=nas', errorWith('settings-differ', 7, 'is none, requested nas')],
])('"network create %s" fails, and creates nothing', async (words, error) => {
  expect(await vps.error(`network create ${words}`)).toEqual(error);
  expect(await vps.json('network ls')).toHaveLength(1);
});

test.each([
  ['an invalid name', plain('not a name'), 'name'],
  ['a range of the wrong size', { ...plain('x'), subnet: toCidr('10.77.0.0/30') }, '10.77.0.0/30'],
  ['too many hosts', { ...plain('x'), hostAccess: Array(HOST_ACCESS_HOSTS_MAX + 1).fill('nas') }, 'at most'],
  [
    'an invalid range, with --if-needed',
    { ...plain('shop'), subnet: toCidr('10.9.0.0/30'), ifNeeded: true },
    '/30',
  ],
])('the agent itself rejects %s', async (_, params, text) => {
  expect(await errorOf(createNetwork(operationOn(vps), params))).toMatchObject({
    exitCode: 2,
    text: expect.stringContaining(text),
  });
});

test('a network is created with its options, and each host counts once', async () => {
  const options = { hostAccess: ['nas', 'vps'], shareLabels: ['traefik'], policy: 'audit' } as const;
  const hostAccess = ['vps', ...Array(HOST_ACCESS_HOSTS_MAX - 1).fill('nas')];
  const params = { name: 'backend', subnet: toCidr('10.77.0.0/20'), internal: true, ...options, hostAccess };
  const applied = vi.fn(() => undefined);
  using _ = respondWith(nas, 'network-state', applied);
  expect(await vps.ask('networkCreate', params)).toMatchObject({
    ...options,
    subnet: '10.77.0.0/20',
    internal: true,
    notices: [expect.stringContaining('--dns')],
  });
  expect(applied).toHaveBeenCalledWith(expect.objectContaining({ applied: expect.any(Number) }));
});

test('--if-needed accepts a network with the same settings', async () => {
  expect(await vps.json('network create shop --if-needed')).toMatchObject({ name: 'shop', changed: false });
  const same = '--internal --host-access=vps,nas --share-labels traefik --policy audit --subnet 10.77.0.0/20';
  expect(await vps.json(`network create backend --if-needed ${same}`)).toMatchObject({ changed: false });
});

test('--if-needed ignores the host access of a removed member', async () => {
  const real = localState(operationOn(vps).replica);
  const networks = real.networks.map((network) => ({ ...network, hostAccess: [node(9)] }));
  const operation = operationOn(vps, { replica: { state: { ...real, networks } } });
  expect(await createNetwork(operation, { ...plain('shop'), ifNeeded: true })).toMatchObject({
    changed: false,
  });
});

test('networks are listed by name, and found by name or by six digits of their id', async () => {
  const listed = await vps.json('network ls');
  expect(listed).toMatchObject([
    { name: 'backend', subnet: '10.77.0.0/20', internal: true, policy: 'audit', removingOn: [] },
    { name: 'shop', policy: 'open' },
  ]);
  const { id } = listed[1];
  expect(await vps.ask('networkInspect', { network: id.slice(0, 6) })).toMatchObject({ name: 'shop' });
  for (const network of [id.slice(0, 5), 'sho'])
    expect(await errorOf(vps.ask('networkInspect', { network }))).toEqual(
      errorWith('no-such-network', 1, network),
    );
});

test('a prefix of two ids finds no network', async () => {
  const real = localState(operationOn(vps).replica);
  const networks = real.networks.map((network, at) => ({ ...network, id: `abcdef000${at}` }));
  const operation = operationOn(vps, { replica: { state: { ...real, networks } } });
  expect(await errorOf(inspectNetwork(operation, 'abcdef'))).toEqual(errorWith('no-such-network', 1));
});

test('in a cluster with IPv6, inspect says that the network has none', async () => {
  const real = localState(operationOn(vps).replica);
  const state = { ...real, config: { ...real.config, EnableIPv6: true } };
  const { notices } = await inspectNetwork(operationOn(vps, { replica: { state } }), 'shop');
  expect(notices).toEqual([expect.stringContaining('IPv4 only')]);
});

test('a command whose range is taken by a concurrent one takes the next', async () => {
  const { replica } = operationOn(vps);
  const propose = vi.fn<Replica['propose']>((proposal, signal) => replica.propose(proposal, signal));
  propose.mockImplementationOnce(async (proposal, signal) => {
    await vps.text('network create first');
    return await replica.propose(proposal, signal);
  });
  const created = await createNetwork(operationOn(vps, { replica: { propose } }), plain('second'));
  expect(created).toMatchObject({ name: 'second', subnet: '10.11.0.0/16' });
});

test('an exhausted pool exits 7, and names the largest range in use', async () => {
  const ranges = [{ range: '10.8.0.0/15', by: 'a route' }];
  using _ = respondWith(nas, 'ranges-in-use', () => ({ ranges }));
  expect(await vps.error('network create x')).toEqual(
    errorWith(
      'network-pool-exhausted',
      7,
      '10.8.0.0/14 has no free range; the largest in use is 10.8.0.0/15, a route on host nas',
      '--subnet',
    ),
  );
});

test('a host that refuses the rules fails the command, and the network stays', async () => {
  const refused = { state: 'failed', reason: 'nft refused.', rulesRefused: true, containers: null };
  using _ = respondWith(nas, 'network-state', () => refused);
  expect(await vps.error('network create x --subnet 10.78.0.0/20')).toEqual(
    errorWith('firewall-refused', 1, 'does not work on nas. nft refused.', 'network rm x'),
  );
  expect(await vps.json('network ls')).toContainEqual(expect.objectContaining({ name: 'x' }));
});

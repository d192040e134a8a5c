/** `network update`: options, and the way from an open network to an enforced policy and back. */

import { expect, test, vi } from 'vitest';
import { updateNetwork } from '../../../../../src/agent/operations/networks/networks.ts';
import { localNetworkState } from '../../../../../src/agent/operations/queries/network-queries.ts';
import type { Params } from '../../../../../src/api/protocol.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import type { Overrides } from '../../../../support/in-process/agents.ts';
import { operationOn, respondWith, unreachable } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

const PENDING = { state: 'pending', reason: null, containers: null };
const REFUSED = { state: 'failed', reason: 'nft refused.', rulesRefused: true, containers: null };

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], async (hosts) => {
  ({ vps, nas } = hosts);
  await vps.text('network create shop');
});
testsAreSteps();

const update = (options: Omit<Params<'networkUpdate'>, 'network'>, overrides?: Overrides) =>
  updateNetwork(operationOn(vps, overrides), { network: 'shop', ...options });
const policyNow = async () => (await vps.ask('networkList', {})).data[0]?.policy;

/** Changes the policy, and returns the policies that the command has written to the log. */
async function stepsTo(policy: 'open' | 'audit' | 'enforce'): Promise<readonly unknown[]> {
  const { replica } = operationOn(vps);
  const propose = vi.fn<Replica['propose']>((proposal, signal) => replica.propose(proposal, signal));
  await update({ policy }, { replica: { propose } });
  return propose.mock.calls.map(([proposal]) => 'policy' in proposal && proposal.policy);
}

test.each([
  ['--host-access', { hostAccess: 'all' }],
  ['--host-access=nas', { hostAccess: ['nas'] }],
  ['--share-labels traefik', { hostAccess: ['nas'], shareLabels: ['traefik'] }],
  ['--no-host-access --no-share-labels', { hostAccess: [], shareLabels: [] }],
  ['--egress internet --allow-to 192.168.1.5:25', { egress: 'internet', allowTo: ['192.168.1.5:25'] }],
])('%s changes the network once, and leaves its other options', async (words, options) => {
  expect(await vps.json(`network update shop ${words}`)).toMatchObject({ ...options, changed: true });
  expect(await vps.json(`network update shop ${words}`)).toMatchObject({ ...options, changed: false });
});

test('an audit of egress says that the LAN is open again, and which options have no effect', async () => {
  expect((await update({ egress: 'audit' })).notices).toEqual([expect.stringContaining('LAN is open again')]);
  expect((await update({ egress: 'all' })).notices).toEqual([
    expect.stringContaining('--allow-to has no effect'),
  ]);
});

test('enforcement starts and ends by way of audit', async () => {
  expect(await stepsTo('enforce')).toEqual(['audit', 'enforce']);
  expect(await stepsTo('enforce')).toEqual([]);
  expect(await stepsTo('open')).toEqual(['audit', 'open']);
  expect(await stepsTo('audit')).toEqual(['audit']);
  expect(await stepsTo('open')).toEqual(['open']);
});

test('an exception for one project needs an enforced policy', async () => {
  expect(await errorOf(update({ allowTo: ['wiki=192.168.1.5'] }))).toEqual(errorWith('usage', 2, 'wiki'));
});

test('while a host is off, a network stays in audit mode unless --yes is given, and can be opened', async () => {
  using _ = respondWith(nas, 'network-state', unreachable);
  const off = { replica: { reachesAgent: () => false } };
  expect(await errorOf(update({ policy: 'enforce' }, off))).toEqual(
    errorWith('needs-yes', 9, 'stays in audit mode, because no agent responds on nas', '--yes'),
  );
  expect(await policyNow()).toBe('audit');
  expect(await update({ policy: 'enforce', yes: true })).toMatchObject({
    policy: 'enforce',
    hosts: [{ state: 'unreachable' }, { state: 'ready' }],
  });
  expect(await update({ policy: 'open' })).toMatchObject({ policy: 'open' });
});

test('enforcement waits for a connected host that misses a query, or has not applied the audit', async () => {
  const respond = vi.fn((): object | undefined => undefined);
  respond.mockImplementationOnce(unreachable).mockReturnValueOnce(PENDING);
  using _ = respondWith(nas, 'network-state', respond);
  expect(await update({ policy: 'enforce' })).toMatchObject({ policy: 'enforce' });
  expect(respond).toHaveBeenLastCalledWith(expect.objectContaining({ applied: expect.any(Number) }));
});

test('a host that refuses the rules fails a change of restrictions, and no other', async () => {
  using _ = respondWith(nas, 'network-state', () => REFUSED);
  expect(await errorOf(update({ policy: 'open' }))).toEqual(
    errorWith(
      'restrictions-not-applied',
      1,
      'was updated, but its rules are not in place on nas. nft refused.',
    ),
  );
  expect(await errorOf(update({ policy: 'enforce', yes: true }))).toEqual(
    errorWith('restrictions-not-applied', 1, 'stays in audit mode'),
  );
  expect(await policyNow()).toBe('audit');
  expect(await update({ hostAccess: 'all' })).toMatchObject({ changed: true });
});

test('a host that is still busy when the command times out fails it', async () => {
  const timeout = new AbortController();
  const respond = vi.fn(() => {
    timeout.abort();
    return PENDING;
  });
  using _ = respondWith(nas, 'network-state', respond.mockReturnValueOnce(PENDING));
  expect(await errorOf(update({ egress: 'internet' }, { signal: timeout.signal }))).toEqual(
    errorWith('restrictions-not-applied', 1, 'not applied in time'),
  );
});

test('a host whose state differs does not confirm a change, although its index is high enough', async () => {
  const { agent, replica } = operationOn(nas);
  const id = replica.state?.networks[0]?.id ?? expect.unreachable();
  const query = { method: 'network-state', id, applied: 1 } as const;
  await becomes('the network', () => localNetworkState(agent, query), { state: 'ready' });

  using halted = vi.spyOn(agent.cluster.replica ?? expect.unreachable(), 'halted', 'get');
  halted.mockReturnValue({ kind: 'diverged' });
  expect(await localNetworkState(agent, query)).toEqual({
    ...PENDING,
    reason: expect.stringContaining('differs'),
  });
});

test('inspect lists who may reach each server, and names entries that match nothing', async () => {
  await update({ policy: 'enforce', allowFrom: ['edge/proxy'] });
  await vps.runContainer('elsewhere');
  for (const host of [vps, nas]) await host.runContainer('web', { networks: ['shop'], compose: 'shop/web' });
  const labels = { 'io.tsflannel.allow-from': 'shop/web:5432' };
  await vps.runContainer('db', { networks: ['shop'], labels });
  await becomes('the network', () => vps.ask('networkInspect', { network: 'shop' }), {
    permissions: [
      { server: '/db', containers: 1, accepts: expect.arrayContaining(['shop/web:5432']) },
      { server: 'shop/web', containers: 2, accepts: expect.arrayContaining(['edge/proxy']) },
    ],
    notices: [/matches edge\/proxy of --allow-from/],
  });
});

/** `network rm`. */

import { describe, expect, test } from 'vitest';
import { removeNetwork } from '../../../../../src/agent/operations/networks/networks.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { operationOn, respondWith, unreachable } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], async (hosts) => {
  ({ vps, nas } = hosts);
  await vps.text('network create shop --internal');
});
testsAreSteps();

const remove = (yes = false) => vps.ask('networkRemove', { network: 'shop', yes });
const dockerNetworksOn = ({ docker }: TestHost) => docker.networks.map(({ Name }) => Name);

test('a running container on any host prevents the removal, even with --yes', async () => {
  await nas.runContainer('db', { networks: ['shop'] });
  expect(await errorOf(remove(true))).toEqual(
    errorWith('network-has-containers', 7, 'in use by db on nas.', 'docker network disconnect shop'),
  );
});

test('a stopped container needs --yes', async () => {
  nas.docker.stopContainer('db');
  await becomes('the error', () => errorOf(remove()), {
    code: 'needs-yes',
    exitCode: 9,
    text: /^These stopped containers .*: db on nas\.$/,
  });
});

test.each([
  ['not responding', unreachable],
  ['Docker is not responding', () => ({ state: 'no-docker', reason: null, containers: null })],
  [
    'its feature "named networks" has failed',
    () => ({ state: 'failed', reason: 'Any words.', featureFailed: true, containers: null }),
  ],
])('a host with unknown containers needs --yes: %s', async (cause, respond) => {
  using _ = respondWith(nas, 'network-state', respond);
  expect(await errorOf(remove())).toMatchObject({
    code: 'needs-yes',
    text: expect.stringMatching(`^Containers on nas \\(${cause}\\) may still use`),
  });
});

test('the command returns when the network is gone from Docker on all hosts, and its range is free', async () => {
  const hosts = [{ state: 'removed' }, { state: 'removed' }];
  expect(await remove(true)).toMatchObject({ name: 'shop', hosts, notices: [], changed: true });
  expect((await vps.ask('networkList', {})).data).toEqual([]);
  expect([vps, nas].map(dockerNetworksOn)).toEqual([['bridge'], ['bridge']]);
  expect(await errorOf(remove())).toEqual(errorWith('no-such-network', 1, 'shop'));
});

test('an unused network needs no --yes, and the command waits for a host that is still removing it', async () => {
  await vps.text('network create shop');
  const busy = ['ready', 'ready', 'removing'].map((state) => ({ state, reason: null, containers: [] }));
  using _ = respondWith(nas, 'network-state', () => busy.shift());
  expect(await remove()).toMatchObject({ hosts: [{ state: 'removed' }, { state: 'removed' }] });
});

describe('a network that is removed while a host is off', () => {
  /** Saves the wait for a connection to the stopped agent. */
  const removeWithoutNas = () =>
    removeNetwork(operationOn(vps, { replica: { ask: async () => undefined } }), {
      network: 'shop',
      yes: true,
    });

  test('is listed until that host is back, and takes no update', async () => {
    await vps.text('network create shop');
    await nas.stop();
    const hosts = [{ state: 'unreachable' }, { state: 'removed' }];
    expect(await removeWithoutNas()).toMatchObject({ hosts, changed: true });
    expect(await vps.json('network ls')).toMatchObject([{ name: 'shop', removingOn: ['nas'] }]);
    expect(await vps.error('network update shop --host-access')).toEqual(errorWith('no-such-network', 1));
    expect(await removeWithoutNas()).toMatchObject({ hosts, changed: false });
  });

  test('stays there while a container uses it, which the command reports', async () => {
    await nas.docker.run('late', { networks: ['shop'] });
    await nas.start();
    await becomes('the removal', () => remove(), {
      hosts: [{ state: 'removing', reason: /late/ }, { state: 'removed' }],
    });
  });

  test('gives its name to a new network, which commands then mean', async () => {
    using _ = respondWith(nas, 'network-state', unreachable);
    const { id } = await vps.json('network create shop --subnet 10.77.0.0/20');
    expect(await vps.json('network create shop --if-needed')).toMatchObject({ id, changed: false });
    expect(await vps.ask('networkInspect', { network: 'shop' })).toMatchObject({ id });
  });
});

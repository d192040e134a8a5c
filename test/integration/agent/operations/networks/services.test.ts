/** `service ls`, `inspect` and `rm`. */

import { expect, test } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { removeService } from '../../../../../src/agent/operations/networks/services.ts';
import { becomes } from '../../../../support/eventually.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { operationOn, replicaOf } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../../../support/steps.ts';
import { surveyWith } from '../surveys.ts';

let vps: TestHost;
useCluster(['vps'], async (hosts) => {
  ({ vps } = hosts);
  for (const name of ['shop', 'My.Blog']) await vps.text(`network create ${name}`);
  await runReplica('shop-web', 'web', 'shop');
  await runReplica('shop-api', 'api', 'shop');
  await runReplica('blog-api', 'api', 'My.Blog');
  await becomes('the services', services, [{}, {}, {}]);
});
testsAreSteps();

const services = () => vps.ask('serviceList', {});
const inspect = (service: string) => vps.ask('serviceInspect', { service });

function runReplica(name: string, service: string, network: string): Promise<unknown> {
  return vps.runContainer(name, { networks: [network], labels: { 'io.tsflannel.service': service } });
}

/** Waits until neither the catalog, nor `ps`, nor the log has a container. */
async function removeContainer(name: string): Promise<void> {
  vps.docker.removeContainer(name);
  const without = expect.not.arrayContaining([expect.objectContaining({ name })]);
  await becomes('the replicas', async () => (await services()).flatMap(({ replicas }) => replicas), without);
  await becomes('ps', () => vps.ask('applications', { withConnections: false }), { containers: without });
  const logged = () => [...localState(replicaOf(vps)).names.values()].flat().flatMap(({ names }) => names);
  await becomes('the names in the log', logged, expect.not.arrayContaining([name]));
}

test('services are listed by network and name, and each network shows its own', async () => {
  expect((await services()).map(({ name, network }) => `${name}.${network}`)).toEqual([
    'api.My.Blog',
    'api.shop',
    'web.shop',
  ]);
  expect((await vps.ask('networkInspect', { network: 'My.Blog' })).services).toMatchObject([{ name: 'api' }]);
});

test('a service is found in any case, and with its network if several have it', async () => {
  expect(await inspect('WEB')).toMatchObject({ name: 'web' });
  expect(await inspect('api.my.BLOG')).toMatchObject({ network: 'My.Blog' });
  expect(await errorOf(inspect('api'))).toEqual(errorWith('ambiguous-service', 1, 'api', 'api.shop'));
  expect(await errorOf(inspect('api.blog'))).toEqual(
    errorWith('no-such-service', 1, '"api.blog"', 'service ls'),
  );
});

test('a service with a running or stopped container is not removed, even with --yes', async () => {
  const remove = (overrides = {}) =>
    errorOf(removeService(operationOn(vps, overrides), { service: 'api.shop', yes: true }));
  const inUse = { exitCode: 7, text: expect.stringContaining('shop-api on vps') };
  expect(await remove({ extras: { reports: surveyWith(vps, { containers: [] }) } })).toMatchObject(inUse);
  vps.docker.stopContainer('shop-api');
  await becomes('the service', () => inspect('api.shop'), { replicas: [] });
  expect(await remove()).toMatchObject(inUse);
  await removeContainer('shop-api');
});

test.each([
  [{}, { state: 'unreachable' }, 'on vps'],
  [{}, { warnings: ['Cannot read Docker.'] }, 'on vps'],
  [{}, { truncated: true }, 'on vps'],
  [{ truncated: true }, {}, 'of the cluster'],
] as const)('rm needs --yes with a list %j and a host %j', async (ofAll, ofHost, where) => {
  const operation = operationOn(vps, { extras: { reports: surveyWith(vps, ofAll, { vps: ofHost }) } });
  expect(await errorOf(removeService(operation, { service: 'api.shop', yes: false }))).toEqual(
    errorWith('needs-yes', 9, `Cannot list all containers ${where}`, '--yes'),
  );
});

test('rm frees the address of an unused service, whatever other services have', async () => {
  expect(await vps.json('service rm api.shop')).toMatchObject([{ name: 'api', network: 'shop' }]);
  await becomes('the services', services, [{ network: 'My.Blog' }, { name: 'web' }]);
});

test('rm --yes frees an address despite the last known containers of an unreachable host', async () => {
  const { containers } = await vps.ask('applications', { withConnections: false });
  await removeContainer('shop-web');
  const lastKnown = { containers: containers.map((each) => ({ ...each, stale: true as const })) };
  const reports = surveyWith(vps, lastKnown, { vps: { state: 'unreachable' } });
  await removeService(operationOn(vps, { extras: { reports } }), { service: 'web', yes: true });
  await becomes('the services', services, [{ network: 'My.Blog' }]);
});

/** A container that restarts at the same address stays reachable, although the runtime's events for that are lost. */
import { expect, test } from 'vitest';
import { portNumber } from '../../../../src/services/policy/port-numbers.ts';
import { becomes } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { whyShows } from '../../agent/operations/reports/helpers.ts';

const POLICY = 'tsflannel-policy';

let a: TestHost;
let b: TestHost;

useCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create shop --policy enforce');
});

/** The sets of the address guard and of enforced networks that have this process's port. */
const setsWith = (pid: number) => (): readonly string[] =>
  ['tsf-owners-ip', 'tsf-bindings'].filter((set) =>
    a.nftables.items(POLICY, set, 'bridge').some((item) => item.includes(`${portNumber(pid * 10)} . `)),
  );
const isBound = (pid: number) =>
  becomes('the sets with the port', setsWith(pid), ['tsf-owners-ip', 'tsf-bindings']);
const known = (name: string) => a.agent.extras.engine.containers.find((each) => each.name === name);
const inspections = (id: string): number =>
  a.docker.requests.filter(({ path }) => path.endsWith(`/containers/${id}/json`)).length;

test('the next read binds the new port, and inspects no container that has not restarted', async () => {
  const other = await a.runContainer('other', { networks: ['shop'] });
  await isBound((await a.runContainer('site', { networks: ['shop'] })).pid);
  const before = inspections(other.id);
  const pid = a.docker.restartUnreported('site', { EndpointID: 'second' });
  await a.agent.extras.engine.refresh();
  expect([known('site')?.details?.pid, inspections(other.id)]).toEqual([pid, before]);
  await isBound(pid);
});

test("the new port is bound after the kernel's event, if the runtime's list shows no change", async () => {
  await isBound((await a.runContainer('fixed', { networks: ['shop'] })).pid);
  const pid = a.docker.restartUnreported('fixed');
  a.system.kernel.emit({ kind: 'link', iface: `veth${pid}`, vxlan: false, port: pid * 10 });
  await isBound(pid);
});

test('status and why name a container whose new port stays unknown, and not one that has merely ended', async () => {
  const stuck = await a.runContainer('stuck', { listens: [80] });
  const ended = await a.runContainer('ended');
  await becomes('both bindings', () => [stuck, ended].flatMap(({ pid }) => setsWith(pid)()).length, 2);
  const respond = a.docker.hold(`/containers/${stuck.id}/json`);
  const pid = a.docker.restartUnreported('stuck');
  a.docker.stopContainer('ended');
  a.system.kernel.emit({ kind: 'link', iface: `veth${pid}`, vxlan: false, port: pid * 10 });

  const reports = async () =>
    (await a.problems()).filter(({ code }) => code === 'container-port-gone').map(({ fix }) => fix);
  await becomes('the advice', reports, ['Run "docker restart stuck".']);
  await whyShows(b, `${stuck.address}:80`, {
    conclusion: { code: 'address-closed', text: /of stuck on a / },
  });
  respond();
  await becomes('the advice', reports, []);
  await whyShows(b, `${stuck.address}:80`, { conclusion: { kind: 'works' } });
});

test('a sidecar, which has no endpoint or port, is inspected again after as many events as Docker buffers', async () => {
  await a.runContainer('main', { networks: ['shop'] });
  await a.runContainer('sidecar', { networkOf: 'main' });
  const pid = a.docker.restartUnreported('sidecar');
  for (let count = 0; count < 1_024; count++)
    a.docker.emit({ Type: 'container', Action: 'rename', Actor: { ID: 'spare' } });
  await becomes('the process', () => known('sidecar')?.details?.pid, pid);
});

test('a stop signal counts until its run has ended, and not for the next run', async () => {
  const { id } = await a.runContainer('replica', { networks: ['shop'] });
  a.docker.emit({ Type: 'container', Action: 'kill', Actor: { ID: id, Attributes: { signal: '15' } } });
  await becomes('whether it is stopping', () => known('replica')?.isStopping, true);
  await a.agent.extras.engine.refresh();
  expect(known('replica')?.isStopping).toBe(true);
  a.docker.restartUnreported('replica', { EndpointID: 'second' });
  await a.agent.extras.engine.refresh();
  expect(known('replica')?.isStopping).toBeUndefined();
});

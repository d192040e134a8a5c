/** The keeper of the network `tsflannel`, with a real watcher and a fake engine. */
import { existsSync } from 'node:fs';
import { expect, onTestFinished, test } from 'vitest';
import { ManagedNetworkKeeper } from '../../../../src/agent/extras/managed-network-keeper.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { EngineWatcher } from '../../../../src/runtime/engine/engine-watcher.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { until } from '../../../support/eventually.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { FakeEngine, type FakeNetwork } from '../../../support/fakes/fake-engine.ts';
import { FileTree } from '../../../support/file-tree.ts';

const SPEC = { subnets: [toCidr('10.5.1.0/24')], mtu: 1450, masquerade: true };
const OURS = { Id: 'old', Name: 'tsflannel', Driver: 'bridge', Labels: { 'io.tsflannel.managed': 'true' } };
const DESTROY = { Type: 'network', Action: 'destroy', Actor: { Attributes: { name: 'tsflannel' } } };
const prune = (Type: string): object => ({ Type, Action: 'prune' });

async function start(networks: readonly FakeNetwork[], files: Readonly<Record<string, string>> = {}) {
  const tree = new FileTree(files);
  const fake = await FakeEngine.start();
  fake.networks = [...networks];
  const { log } = recordingLog();
  const engine = new EngineWatcher({
    socket: () => ({ path: fake.socket }),
    log,
    onChange: () => keeper.wake(),
    onEvent: (event) => keeper.noteEvent(event),
  });
  const markerPath = tree.path('marker');
  const unit = (): DockerUnit => new DockerUnit(tree.root);
  const keeper = new ManagedNetworkKeeper({ engine, spec: () => SPEC, unit, markerPath, log });
  onTestFinished(async () => {
    for (const part of [keeper, engine, fake]) await part[Symbol.asyncDispose]();
  });
  const marked = (isMarked: boolean) => until('the marker', () => existsSync(markerPath) === isMarked);
  const remove = (...events: readonly object[]): void => {
    fake.networks = [];
    for (const event of events) fake.emit(event);
  };
  return { fake, keeper, marked, remove };
}

const restored = (fake: FakeEngine) => until('the network is back', () => fake.networks.length > 0);

test('a network from before an upgrade returns after a prune, also if the prune is announced late', async () => {
  const { fake, marked, remove } = await start([OURS]);
  await marked(true);
  remove(DESTROY);
  await marked(false);
  fake.emit(prune('network'));
  await restored(fake);
  expect(fake.networks).toMatchObject([{ Name: 'tsflannel', IPAM: { Config: [{ Subnet: '10.5.1.0/24' }] } }]);
});

test('a deliberate removal lasts, even if "docker system prune" follows', async () => {
  const { fake, marked, remove } = await start([OURS]);
  await marked(true);
  remove(DESTROY, prune('container'), prune('network'));
  await marked(false);
  expect(fake.networks).toEqual([]);
});

test('a network that vanished while no agent ran returns', async () => {
  await restored((await start([], { marker: '' })).fake);
});

test.each([
  ['the drop-in', { 'etc/systemd/system/docker.service.d/tsflannel.conf': '' }],
  ['daemon.json', { 'etc/docker/daemon.json': '{"bip": "10.5.1.1/24"}' }],
  [
    'an edited unit',
    { 'etc/systemd/system/docker.service': '[Service]\nExecStart=dockerd --bip=10.5.1.1/24\n' },
  ],
])('the network is forgotten when %s gives its subnet to docker0', async (_, files) => {
  const { fake, marked } = await start([], { marker: '', ...files });
  await marked(false);
  expect(fake.networks).toEqual([]);
});

test('a network that cannot return is reported with the reason', async () => {
  const other = { Id: 'o', Name: 'lan', Driver: 'bridge', IPAM: { Config: [{ Subnet: '10.5.0.0/16' }] } };
  const { keeper } = await start([other], { marker: '' });
  await until('the problem', () => keeper.problem !== null);
  expect(keeper.problem).toMatchObject({
    code: 'network-not-restored',
    text: expect.stringContaining('lan'),
  });
});

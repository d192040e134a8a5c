/** DNS with more containers than the kernel's table lists. The engine is a fake; the kernel and the client are real. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import { ipAdd, toIp } from '../../../src/lib/net/ip.ts';
import { until } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent } from '../../support/lab/agent.ts';
import { Lab } from '../../support/lab/lab.ts';

const SERVER = fileURLToPath(new URL('../../../dist/test/support/dns-server.js', import.meta.url));
const RESOLVER = '10.99.1.1';

test('with 2,100 containers, their names and external ones resolve through a small table', async () => {
  await using lab = await Lab.create();
  await using engine = await FakeEngine.start();
  const l2 = await lab.l2('x');
  const router = await lab.host('r', { l2, address: `${RESOLVER}/24` });
  await router.start([process.execPath, SERVER]).line(/listening/);
  const host = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: RESOLVER });
  const config = join(lab.directory, 'network.json');
  writeFileSync(config, '{"Network": "10.5.0.0/16", "SubnetLen": 20}');
  const agent = new Agent(host, undefined, { DOCKER_HOST: `unix://${engine.socket}` });
  await agent.init(['--config', config]);
  const addressOf = (place: number): string => ipAdd(toIp(agent.gateway.replace(/\/.*/, '')), place + 1);
  const box = await lab.container('box', host, { address: `${addressOf(0)}/20`, gateway: agent.gateway });
  box.resolvConf(`nameserver ${RESOLVER}\n`);

  engine.networks = [{ Id: 'n', Name: 'other', Driver: 'bridge' }];
  engine.containers = Array.from({ length: 2_100 }, (_, place) => ({
    Id: `id-${place}`,
    Names: [`/box-${place}`],
    networks: ['n'],
    address: addressOf(place),
  }));
  engine.emit({ Type: 'container', Action: 'start' });
  await until('all are known', async () => (await agent.ask('names', { name: 'box-2099' })).length > 0);

  const resolve = async (name: string) =>
    (await box.tryRun(['getent', 'ahostsv4', name])).stdout.split(' ')[0];
  for (const [name, address] of [
    ['box-2099', addressOf(2_099)],
    ['box-7.a', addressOf(7)],
    ['www.example.org', '192.0.2.1'],
    ['nobody', ''],
  ] as const)
    expect([name, await resolve(name)]).toEqual([name, address]);
  expect((await host.run(['nft', 'list table ip tsflannel-names'])).length).toBeLessThan(20_000);
});

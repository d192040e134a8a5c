/** DNS queries during an upgrade and a rollback, in which each agent replaces the other's DNS table. */
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { Agent, executable } from '../../support/lab/agent.ts';
import { fourHosts } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import { exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { releaseUnderTest } from '../../support/releases/releases.ts';
import { repository } from '../../support/repository.ts';

const SERVER = join(repository, 'dist/test/support/dns-server.js');
const CLIENT = join(repository, 'dist/test/support/dns-client.js');
const RESOLVER = '10.99.1.1';
const NETWORK = { Id: 'n'.repeat(64), Name: 'tsflannel', Driver: 'bridge' };
const NAMES = ['db', 'db.a.tsflannel.internal', 'www.example.org'];
/** The last rounds of queries, which may be under way when the client ends. */
const ROUNDS_UNDER_WAY = 20;

const released = await unpackReleasedBuild(releaseUnderTest());
const engine = await FakeEngine.start();
afterAll(async () => {
  await released[Symbol.asyncDispose]();
  await engine[Symbol.asyncDispose]();
});

let agent: Agent;
let box: Container;

useLab(async (lab) => {
  const { router, a } = await fourHosts(lab);
  // The LAN has a machine called db too.
  await router.start([process.execPath, SERVER, '0.0.0.0', 'db']).line(/listening/);
  a.resolvConf(`nameserver ${RESOLVER}\n`);
  agent = new Agent(a, released.executable, { DOCKER_HOST: `unix://${engine.socket}` });
  await agent.init();
  box = await agent.container(lab);
  box.resolvConf(`nameserver ${RESOLVER}\n`);
  engine.networks = [NETWORK];
  engine.containers.push({ Id: 'db', Names: ['/db'], networks: [NETWORK.Id], address: box.address });
  engine.emit({ Type: 'container', Action: 'start' });
  await agent.letOut();
  await resolves();
});

async function resolves(): Promise<void> {
  await becomes(
    'the address of db',
    async () => (await box.tryRun(['getent', 'ahostsv4', 'db'])).stdout.split(' ')[0],
    box.address,
  );
  // A name can resolve before the table has it. This request waits for the table.
  await agent.ask('names', { name: 'db' });
}

test.each([
  ['an upgrade', executable()],
  ['a rollback', released.executable],
])('%s loses no external query, and gives no other address for a container', async (_, path) => {
  const asker = box.start([process.execPath, CLIENT, RESOLVER, NAMES.join(), '65536', '5']);
  await asker.line(/asking/);
  await exchange(agent, path);
  await resolves();
  asker.kill();

  const all: readonly (string | null)[] = JSON.parse(await asker.line(/^\{/)).answers;
  const answers = all.slice(0, -NAMES.length * ROUNDS_UNDER_WAY);
  const seen = NAMES.map((_, place) => new Set(answers.filter((_, at) => at % NAMES.length === place)));
  // Without systemd, the cluster's names get no response between two agents, and clients retry.
  const held = new Set([box.address, null]);
  expect(seen.map((each, place) => (place < 2 ? each.union(held) : each))).toEqual([
    held,
    held,
    new Set(['192.0.2.1']),
  ]);
});

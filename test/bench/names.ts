/**
 * Measures the latency of a container's DNS queries: for a name of the cluster, and for an external name. The latter
 * alternates with the same query to a second address of the resolver, which a rule at the head of the DNS table accepts
 * at once. The table holds the names of 200 containers, and the client reuses its socket.
 */
import { fileURLToPath } from 'node:url';
import { until } from '../support/eventually.ts';
import { FakeEngine } from '../support/fakes/fake-engine.ts';
import { Agent } from '../support/lab/agent.ts';
import { type Container, Lab } from '../support/lab/lab.ts';
import { type Summary, summary } from './statistics.ts';

const SERVER = fileURLToPath(new URL('../support/dns-server.js', import.meta.url));
const CLIENT = fileURLToPath(new URL('../support/dns-client.js', import.meta.url));
const RESOLVER = '10.99.1.1';
const OTHER_RESOLVER = '10.99.1.2';
const QUERIES = 2_000;
const CONTAINERS = 200;

export interface NamesFigures {
  /** With a query every 2 ms, between which all processes fall asleep. */
  readonly answeredMs: Summary | null;
  /** With each query sent as soon as the one before has its response. */
  readonly answeredBackToBackMs: Summary | null;
  readonly externalMs: Summary | null;
  readonly directMs: Summary | null;
}

export async function measureNames(progress: (text: string) => void): Promise<NamesFigures> {
  await using lab = await Lab.createPlain();
  const l2 = await lab.l2('x');
  const router = await lab.host('r', { l2, address: `${RESOLVER}/24` });
  await router.run(['ip', 'address', 'add', `${OTHER_RESOLVER}/24`, 'dev', 'eth0']);
  for (const address of [RESOLVER, OTHER_RESOLVER])
    await router.start([process.execPath, SERVER, address]).line(/listening/);
  const host = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: RESOLVER });
  host.resolvConf(`nameserver ${RESOLVER}\n`);
  await using engine = await FakeEngine.start();
  const agent = new Agent(host, undefined, { DOCKER_HOST: `unix://${engine.socket}` });
  await agent.init();
  const box = await agent.container(lab);
  await agent.letOut();
  progress('DNS queries');
  engine.networks = [{ Id: 'n', Name: 'tsflannel', Driver: 'bridge' }];
  engine.containers = Array.from({ length: CONTAINERS }, (_, place) => ({
    Id: `${place}`.padEnd(64, 'c'),
    Names: [`/shop-${'x'.repeat(place % 20)}-${place}`],
    networks: ['n'],
    address: box.address.replace(/\d+$/, String(place + 2)),
    aliases: [`service-${place}`],
    Labels: { 'com.docker.compose.project': 'shop' },
  }));
  engine.emit({ Type: 'container', Action: 'start' });
  await until(
    'the names are known',
    async () => (await agent.ask('names', { name: 'service-7' })).length > 0,
  );
  const answered = await ask(box, [RESOLVER], 'service-7', QUERIES);
  const backToBack = await ask(box, [RESOLVER], 'service-7', QUERIES, 0);
  // A running agent would repair its table. External names take the same rules without it.
  await agent.kill();
  await host.run(['nft', `insert rule ip tsflannel-names tsf-prerouting ip daddr ${OTHER_RESOLVER} accept`]);
  const inTurns = await ask(box, [RESOLVER, OTHER_RESOLVER], 'www.example.org', 2 * QUERIES);
  const timesOf = (times: Asked['times'], turn: number, turns: number): readonly number[] =>
    times.filter((time, index) => time !== null && index % turns === turn).map(Number);
  return {
    answeredMs: summary(timesOf(answered.times, 0, 1)),
    answeredBackToBackMs: summary(timesOf(backToBack.times, 0, 1)),
    externalMs: summary(timesOf(inTurns.times, 0, 2)),
    directMs: summary(timesOf(inTurns.times, 1, 2)),
  };
}

interface Asked {
  readonly answers: readonly (string | null)[];
  /** The time of each query in milliseconds; null for one without a response. */
  readonly times: readonly (number | null)[];
}

async function ask(
  box: Container,
  servers: readonly string[],
  name: string,
  count: number,
  everyMs = 2,
): Promise<Asked> {
  const client = box.start([process.execPath, CLIENT, servers.join(), name, String(count), String(everyMs)]);
  return JSON.parse(await client.line(/^\{/));
}

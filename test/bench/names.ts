/**
 * Measures the latency of a container's DNS questions: for a host of the cluster, and for a name that the agent passes
 * on to a resolver. The latter alternates with the same question to a second resolver, whose questions the agent does
 * not intercept. Both resolvers are processes on the router, and the client reuses its socket.
 */
import { fileURLToPath } from 'node:url';
import { Agent } from '../lab/agent.ts';
import { eventually } from '../lab/eventually.ts';
import { type Container, Lab } from '../lab/lab.ts';
import { type Summary, summary } from './statistics.ts';

const SERVER = fileURLToPath(new URL('../support/dns-server.js', import.meta.url));
const CLIENT = fileURLToPath(new URL('../support/dns-client.js', import.meta.url));
const RESOLVER = '10.99.1.1';
/** A resolver that is not in the host's resolv.conf, so the agent does not intercept questions to it. */
const OTHER_RESOLVER = '10.99.1.2';
const QUESTIONS = 2_000;

export interface NamesFigures {
  readonly answeredMs: Summary | null;
  readonly passedOnMs: Summary | null;
  readonly directMs: Summary | null;
}

export async function measureNames(progress: (text: string) => void): Promise<NamesFigures> {
  await using lab = await Lab.create();
  const l2 = await lab.l2('x');
  const router = await lab.host('r', { l2, address: `${RESOLVER}/24` });
  await router.run(['ip', 'address', 'add', `${OTHER_RESOLVER}/24`, 'dev', 'eth0']);
  for (const address of [RESOLVER, OTHER_RESOLVER])
    await router.start([process.execPath, SERVER, address]).line(/listening/);
  const host = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: RESOLVER });
  host.resolvConf(`nameserver ${RESOLVER}\n`);
  const agent = new Agent(host);
  await agent.init();
  const box = await agent.container(lab);
  await agent.letOut();
  progress('questions about names');
  await eventually('an answer', async () =>
    (await ask(box, [RESOLVER], 'a', 1)).answers[0] === host.address ? true : undefined,
  );
  const answered = await ask(box, [RESOLVER], 'a', QUESTIONS);
  const inTurns = await ask(box, [RESOLVER, OTHER_RESOLVER], 'www.example.org', 2 * QUESTIONS);
  const timesOf = (times: Asked['times'], turn: number, turns: number): readonly number[] =>
    times.filter((time, index) => time !== null && index % turns === turn).map(Number);
  return {
    answeredMs: summary(timesOf(answered.times, 0, 1)),
    passedOnMs: summary(timesOf(inTurns.times, 0, 2)),
    directMs: summary(timesOf(inTurns.times, 1, 2)),
  };
}

interface Asked {
  readonly answers: readonly (string | null)[];
  /** The time of each question in milliseconds; null for a question without an answer. */
  readonly times: readonly (number | null)[];
}

async function ask(box: Container, servers: readonly string[], name: string, count: number): Promise<Asked> {
  const client = box.start([process.execPath, CLIENT, servers.join(), name, String(count), '2']);
  return JSON.parse(await client.line(/^\{/));
}

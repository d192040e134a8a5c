/**
 * Compares what `why` and `network inspect` say about generated applications with real connections from their
 * containers. Host a has Docker 28, b has 20.10, and c has 26.
 */
import { randomInt } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Random } from '../../raft/sim/random.ts';
import type { WhyAnswer } from '../../src/api/answers.ts';
import { groupBy } from '../../src/lib/group-by.ts';
import { mapLimited } from '../../src/lib/map-limited.ts';
import type { Named } from '../lab/cluster.ts';
import { eventually, passes } from '../lab/eventually.ts';
import { Namespace } from '../lab/namespace.ts';
import { useLab } from '../lab/use-lab.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/compose-guide.ts';
import { ENGINES } from '../support/docker-engine.ts';
import { composeFile, containerOf, generateLayout, type Layout, type Service } from './why/layout.ts';
import { generateQuestion, HOST_PORT, type Question, type Running } from './why/questions.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const FIRST_SEED = Number(process.env['TSFLANNEL_TEST_SEED'] ?? (LONG ? randomInt(2 ** 31) : 1));
const LAYOUTS = Number(process.env['TSFLANNEL_TEST_LAYOUTS'] ?? (LONG ? 10 : 2));
const QUESTIONS_PER_LAYOUT = LONG ? 40 : 10;
const SEEDS = Array.from({ length: LAYOUTS }, (_, place) => FIRST_SEED + place);

/** The lab's router has all of these. */
const INTERNET = '198.51.100.1';
const LAN = `${ROUTER}:80`;
const EXCEPTION = `${ROUTER}:25`;
const EXTERNAL = [LAN, EXCEPTION, `${INTERNET}:80`];

let host: Named<GuideHost>;
const verdicts = { works: 0, cause: 0, unknown: 0 };

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  // The router responds from the address that faces the client.
  host('c').agent.host.resolvConf('nameserver 10.99.2.1\n');
  const router = new Namespace('router', `${lab.prefix}-router`);
  await router.ip(`address add ${INTERNET}/32 dev lo`);
  for (const port of [25, 80]) listen(router, port);
  for (const name of ['a', 'b', 'c']) listen(host(name).agent.host, HOST_PORT);
  await Promise.all(['a', 'b', 'c'].map((name) => host(name).shell('tsflannel docker-opts --apply')));
});

function listen(namespace: Namespace, port: number): void {
  namespace.start(['busybox', 'nc', '-ll', '-p', `${port}`, '-e', 'echo', namespace.name]);
}

async function start(layout: Layout, hosts: readonly string[]): Promise<readonly Running[]> {
  for (const { name, isInternal, options } of layout.networks) {
    const all = [`--internal=${isInternal}`, ...options, '--timeout=60s'];
    await host('a').agent.json(['network', 'create', name, ...all]);
  }
  const started = await Promise.all(hosts.map((on) => startOn(layout, on)));
  const containers = started.flat();
  await passes('the agents know all addresses', async () => {
    const listed = await host('a').agent.ask('applications', { withConnections: false });
    const known = listed.containers.flatMap(({ networks }) => networks.flatMap(({ addresses }) => addresses));
    expect(known.sort()).toEqual(containers.flatMap(({ addresses }) => addresses).sort());
    expect(listed.containers).toHaveLength(containers.length);
  });
  // An empty update returns when all hosts have applied the log.
  for (const _ of ['announced', 'applied'])
    for (const { name } of layout.networks) await host('a').agent.ask('networkUpdate', { network: name });
  for (const on of hosts) await host(on).agent.ask('names', { name: null });
  return containers;
}

async function startOn(layout: Layout, on: string): Promise<readonly Running[]> {
  const services = layout.services.filter(({ hosts }) => hosts.includes(on));
  for (const [project, own] of groupBy(services, (service) => service.project)) {
    writeFileSync(join(host(on).agent.host.directory, 'compose.yaml'), composeFile(layout, own, on));
    await host(on).shell(`docker compose --project-name ${project} up --detach`);
  }
  return await Promise.all(services.map((service) => inspect(service, on)));
}

async function inspect(service: Service, on: string): Promise<Running> {
  const { engine, agent } = host(on);
  const format = '--format={{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}';
  const addresses = (await engine.docker(['inspect', format, containerOf(service)])).match(/\S+/g) ?? [];
  const gateways = addresses.map((address) => address.replace(/\d+$/, '1'));
  return { service, host: on, hostAddress: agent.host.address, addresses, gateways };
}

async function remove({ networks }: Layout, hosts: readonly string[]): Promise<void> {
  const prune = 'docker network prune --force --filter label=com.docker.compose.project';
  await Promise.all(hosts.map((on) => host(on).shell(`docker ps -aq | xargs -r docker rm -f; ${prune}`)));
  for (const { name } of networks) await host('a').agent.ask('networkRemove', { network: name, yes: true });
}

/** Who responds to a real connection; empty if nobody does. */
async function connect({ client, target }: Question): Promise<string> {
  const command = `busybox timeout 3 nc ${target.replace(':', ' ')} || true`;
  const { engine } = host(client.host);
  return (await engine.docker(['exec', containerOf(client.service), 'sh', '-c', command])).trim();
}

/** Null for a name that `why` rejects as unknown or ambiguous. */
async function why({ client, target }: Question): Promise<WhyAnswer | null> {
  const args = ['why', target, '--from', nameOf(client).replace('@', '.'), '--json'];
  const document = await eventually('the rate limit admits the question', async () => {
    const { stdout, stderr } = await host('a').agent.cli(args);
    expect(stdout + stderr).not.toContain('asked-too-often');
    return stdout || stderr;
  });
  if (!document.includes('"conclusion"') && /No container or host is named|ambiguous/.test(document))
    return null;
  expect(document, args.join(' ')).toContain('"conclusion"');
  return JSON.parse(document);
}

function nameOf({ service, host: on }: Running): string {
  return `${containerOf(service)}@${on}`;
}

/** What is wrong with the statement of `why`; null if nothing is. */
async function mistakeIn(question: Question, containers: readonly Running[]): Promise<string | null> {
  const [responder, answer] = await Promise.all([connect(question), why(question)]);
  const verdict = answer?.conclusion.kind ?? 'cause';
  verdicts[verdict]++;
  const asked = `${nameOf(question.client)} to ${question.target}`;
  const outcome = `${asked} reached ${responder || 'nobody'}; ${verdict}: ${answer?.conclusion.text ?? 'rejected'}`;
  if (LONG) process.stdout.write(`${outcome}\n`);
  const server = containers.find((each) => nameOf(each) === responder);
  const isResponder = (address: string): boolean => server?.addresses.includes(address) === true;
  // The statement is then that some connections fail, and that the others reach these addresses.
  const working = answer?.facts?.working;
  if (working !== undefined) return responder === '' || working.some(isResponder) ? null : outcome;
  if (verdict === 'unknown') return null;
  if ((verdict === 'works') !== (responder !== '')) return outcome;
  if (server === undefined || answer === null) return null;
  const { facts, service, conclusion } = answer;
  if (facts.ip === server.hostAddress)
    return conclusion.text.includes(containerOf(server.service)) ? null : outcome;
  const named = service?.replicas.map(({ address }) => address) ?? facts.lookup?.addresses ?? [facts.ip];
  return named.some(isResponder) ? null : outcome;
}

/** Expects that exactly those members of a network reach the LAN which are said to. */
async function checkEgress(network: string, containers: readonly Running[]): Promise<void> {
  const { egress, hosts } = await host('a').agent.ask('networkInspect', { network });
  if (egress !== 'internet') return;
  const members = containers.filter(({ service }) => service.networks.includes(network));
  const responders = await Promise.all(members.map((client) => connect({ client, target: LAN })));
  const listed = hosts.flatMap(({ node, bypasses = [] }) =>
    bypasses.filter(({ kind }) => kind === 'lan').map(({ container }) => `${container}@${node.name}`),
  );
  const names = members.map(nameOf);
  expect.soft(names.filter((name) => listed.includes(name))).toEqual(names.filter((_, at) => responders[at]));
}

test.for(SEEDS)('no statement is wrong with TSFLANNEL_TEST_SEED=%i', async (seed, { onTestFinished }) => {
  const random = new Random(seed);
  const hosts = ['a', seed % 5 === 0 ? 'b' : 'c'];
  const layout = generateLayout(random, hosts, EXCEPTION);
  onTestFinished(() => remove(layout, hosts));
  const containers = await start(layout, hosts);
  const questions = Array.from({ length: QUESTIONS_PER_LAYOUT }, () =>
    generateQuestion(random, layout, containers, EXTERNAL),
  );
  const [mistakes] = await Promise.all([
    mapLimited(questions, 5, (question) => mistakeIn(question, containers)),
    ...layout.networks.map(({ name }) => checkEgress(name, containers)),
  ]);
  expect(mistakes.filter(Boolean), JSON.stringify(layout)).toEqual([]);
});

test('at most a tenth of the verdicts are unknown', () => {
  if (LONG) process.stdout.write(`Verdicts: ${JSON.stringify(verdicts)}\n`);
  expect(verdicts.unknown).toBeLessThanOrEqual((LAYOUTS * QUESTIONS_PER_LAYOUT) / 10);
  expect(verdicts.works).toBeGreaterThan(0);
});

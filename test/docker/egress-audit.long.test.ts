/**
 * `--egress audit` records exactly the connections that `--egress internet` closes. Senders on every kind of network try
 * every kind of destination in both modes, with real Docker. Only in the long run.
 *
 *     client 198.51.100.7 ── router 10.99.1.1 ──┬── a .11   voter and entry of a forwarded port
 *     (the internet)         (the DNS server)   └── b .12   the senders
 */
import { expect, test } from 'vitest';
import type { ServiceEntry } from '../../src/api/networks.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { passes, until } from '../support/eventually.ts';
import type { Agent } from '../support/lab/agent.ts';
import { startCluster } from '../support/lab/cluster.ts';
import { CLIENT, siteWithClient } from '../support/lab/forwarded-ports.ts';
import {
  echoUdp,
  type Peer,
  serve,
  surprises,
  type Traffic,
  type Trial,
} from '../support/lab/reachability.ts';
import { useLab } from '../support/lab/use-lab.ts';

const ROUTER = '10.99.1.1';
const [A, B] = ['10.99.1.11', '10.99.1.12'];
/** On b's link, and not private. */
const PUBLIC_NEIGHBOUR = '203.0.113.1';
const NETWORKS = { plain: [], strict: ['--policy=enforce'], inner: ['--internal'] };

/**
 * `limited`: only `--egress internet` closes it. `isolated`: it is closed in any mode, and no exception opens it.
 * `foreign`: the limit drops it, and otherwise Docker would, which the agent cannot count on.
 */
type Outcome = 'open' | 'limited' | 'isolated' | 'foreign';
interface Case extends Omit<Trial, 'passes'> {
  readonly outcome: Outcome;
}

let a: Agent;
let b: Agent;
let cases: readonly Case[];

useLab(async (lab) => {
  const site = await siteWithClient(lab);
  const hosts = [await site.host('a', 11), await site.host('b', 12)];
  for (const host of hosts) host.resolvConf(`nameserver ${ROUTER}\n`);
  const { agent } = await startCluster(hosts);
  [a, b] = [agent('a'), agent('b')];
  await b.host.run(['ip', 'address', 'add', '203.0.113.12/24', 'dev', 'eth0']);
  await site.client.run(['ip', 'address', 'add', `${PUBLIC_NEIGHBOUR}/32`, 'dev', 'lo']);
  await site.router.run(['ip', 'route', 'add', PUBLIC_NEIGHBOUR, 'via', CLIENT]);
  await b.host.run(['ip', 'route', 'add', PUBLIC_NEIGHBOUR, 'via', ROUTER, 'src', B]);
  for (const namespace of [site.client, site.router, ...hosts]) await serve(namespace);
  await Promise.all([echoUdp(site.router, ROUTER, 53), echoUdp(a.host, A, 53)]);

  const [onA, onB] = await Promise.all([dockerOn(a), dockerOn(b)]);
  for (const [name, options] of Object.entries(NETWORKS))
    await a.json(['network', 'create', name, ...options]);
  await b.json(['docker-opts', '--apply']);
  for (const engine of [onA, onB])
    await passes('Docker has the networks', () =>
      engine.docker(['network', 'inspect', ...Object.keys(NETWORKS)]),
    );
  cases = await buildCases(onA, onB);
  await a.json(['port', 'add', '8080', '--on=a', '--to=b']);
});

function dockerOn({ host }: Agent): Promise<Engine> {
  return startEngine(host.netns, host.directory, [], ENGINES.at(-1));
}

/** A container of the Compose project `shop`. */
async function run(engine: Engine, name: string, network: string, ...more: readonly string[]): Promise<Peer> {
  const labels = ['--label=com.docker.compose.project=shop', `--label=com.docker.compose.service=${name}`];
  const { address, namespace } = await engine.runContainer(name, [
    `--network=${network}`,
    ...labels,
    ...more,
  ]);
  await serve(namespace);
  // On an internal network, only Docker before 26 adds this route.
  await namespace.run(['ip', 'route', 'replace', 'default', 'via', gatewayOf(address)]);
  return { name, address, namespace };
}

function gatewayOf(address: string): string {
  return address.replace(/\d+$/, '1');
}

async function buildCases(onA: Engine, onB: Engine): Promise<readonly Case[]> {
  const own = (project: string, name: string, ...more: readonly string[]) =>
    onB.docker(['network', 'create', `--label=com.docker.compose.project=${project}`, ...more, name]);
  await own('shop', 'shop_default');
  await own('shop', 'shop_back', '--internal');
  await own('blog', 'blog_default');
  const senders = {
    plain: await run(onB, 'plain', 'plain'),
    strict: await run(onB, 'strict', 'strict'),
    inner: await run(onB, 'inner', 'inner'),
    listed: await run(onB, 'listed', 'shop_default'),
    listedInner: await run(onB, 'listed-inner', 'shop_back'),
    unlisted: await run(onB, 'unlisted', 'blog_default'),
    managed: await run(onB, 'managed', 'tsflannel', '--publish=8080:80'),
  };
  const { plain, strict, inner, listed, listedInner, unlisted, managed } = senders;
  const remotes = new Map<Peer, Peer>();
  for (const sender of [plain, strict, inner])
    remotes.set(
      sender,
      await run(onA, `${sender.name}-api`, sender.name, '--label=io.tsflannel.service=api'),
    );
  const services = await b.prints<readonly ServiceEntry[]>(
    ['service', 'ls'],
    Object.keys(NETWORKS).map(() => ({ replicas: [{ active: true }] })),
  );

  const named = [plain, strict];
  const outward = [...named, listed];
  const free = [unlisted, managed];
  const all: Case[] = [];
  const add = (
    name: string,
    address: string,
    outcomes: Partial<Record<Outcome, readonly Peer[]>>,
    kinds: readonly Traffic[] = ['80/tcp', 'ping'],
  ): void => {
    for (const outcome of ['open', 'limited', 'isolated', 'foreign'] as const)
      for (const client of outcomes[outcome] ?? [])
        all.push(...kinds.map((traffic) => ({ client, server: { name, address }, traffic, outcome })));
  };

  const lan = { open: free, limited: outward, isolated: [inner], foreign: [listedInner] };
  const host = { open: free, limited: [...outward, inner, listedInner] };
  add('the internet', CLIENT, { open: [...outward, ...free], isolated: [inner] });
  add('the LAN', ROUTER, lan);
  add('a public neighbour', PUBLIC_NEIGHBOUR, lan);
  add('the other host', A, lan);
  add('a forwarded port', A, lan, ['8080/tcp']);
  add('the DNS server', ROUTER, { open: [...outward, ...free] }, ['53/udp']);
  add('another DNS server', A, { open: free, limited: outward }, ['53/udp']);
  add('an exception for all', ROUTER, { open: [...outward, ...free] }, ['5432/udp']);
  add("a project's exception", A, { open: [strict, listed, ...free], limited: [plain] }, ['5432/tcp']);
  add('the host', B, host, ['80/tcp', '5432/udp', 'ping']);
  add('a published port', B, { open: free, limited: outward }, ['8080/tcp']);
  add("the host's tunnel address", b.tunnelAddress, host);
  for (const { name, address } of Object.values(senders))
    add(`the gateway of ${name}`, gatewayOf(address), host);
  add('the shared network', managed.address, { isolated: [...named, inner] });
  add("the other host's tunnel address", a.tunnelAddress, { open: [managed], isolated: [...named, inner] });
  // Docker 28 drops these before any rule of `--egress` sees them.
  add('a container on another bridge', unlisted.address, { isolated: [...outward, inner] });

  for (const [sender, remote] of remotes) {
    const others = [...named, inner, listed].filter((each) => each !== sender);
    const service = services.find(({ network }) => network === sender.name)?.address ?? '';
    const gateway =
      sender === inner ? { isolated: [inner, ...others] } : { limited: [sender], isolated: others };
    add(remote.name, remote.address, { open: [sender], isolated: others });
    add(`the service of ${sender.name}`, service, { open: [sender], isolated: others }, ['80/tcp']);
    add(`the other host's gateway of ${sender.name}`, gatewayOf(remote.address), gateway);
  }
  return all;
}

async function setEgress(mode: 'audit' | 'internet'): Promise<void> {
  const forAll = `--allow-to=${ROUTER}:5432`;
  const update = (name: string, ...options: readonly string[]) =>
    a.json(['network', 'update', name, `--egress=${mode}`, ...options, '--timeout=60s']);
  await update('plain', forAll);
  await update('strict', `${forAll},shop=${A}:5432`, '--egress-projects=shop');
  await update('inner');
}

function wrongOutcomes(passing: readonly Outcome[]): Promise<readonly string[]> {
  return surprises(cases.map((each) => ({ ...each, passes: passing.includes(each.outcome) })));
}

/** How the agent's records differ from the cases that `--egress internet` drops. */
async function wrongRecords(): Promise<readonly string[]> {
  const { egressDenials = [] } = await b.ask('applications', { withConnections: true });
  const unexplained = new Set(
    egressDenials.map(
      ({ from, to, protocol, port }) => `${from} ${to} ${port === null ? 'ping' : `${port}/${protocol}`}`,
    ),
  );
  const wrong = cases.flatMap(({ client, server, traffic, outcome }) => {
    const isRecorded = unexplained.delete(`${client.address} ${server.address} ${traffic}`);
    if (isRecorded === (outcome === 'limited' || outcome === 'foreign')) return [];
    return `${client.name} to ${server.name}, ${traffic}: ${isRecorded ? 'recorded' : 'not recorded'}`;
  });
  return [...wrong, ...unexplained];
}

test('the audit records what the limit drops, and nothing else', { timeout: 180_000 }, async () => {
  await setEgress('audit');
  await until('the port is served', async () =>
    (await a.ask('portList', {})).every(({ entries }) => entries.every(({ state }) => state === 'served')),
  );
  expect.soft(await wrongOutcomes(['open', 'limited'])).toEqual([]);
  expect.soft(await wrongRecords()).toEqual([]);

  await setEgress('internet');
  expect(await wrongOutcomes(['open'])).toEqual([]);
  expect(await wrongRecords()).toEqual([]);
});

/**
 * External hosts connect to containers through "AllowedSources", in both families. The machine c is on the L2 of the members
 * a and b, and the office is behind a second card of a. Both route the whole container network through a. Member d is
 * behind a router.
 */
import { expect, test } from 'vitest';
import type { WhyAnswer } from '../../../src/api/answers.ts';
import { until } from '../../support/eventually.ts';
import {
  addIpv6,
  type Cluster,
  configFile,
  containers,
  DUAL_STACK,
  directPaths,
  fourHosts,
  type Hosts,
  type Named,
  startCluster,
} from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, isBlocked, listen, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const MACHINE = ['10.99.1.13', '2001:db8:1::13'];
const OFFICE = ['192.168.7.2', 'fd07::2'];
/** The last range covers the container network too, and must not let anybody use its addresses. */
const ALLOWED = ['192.168.7.0/24', 'fd07::/64', '2001:db8:1::13', '10.0.0.0/8'];

let hosts: Hosts;
let office: Namespace;
let cluster: Cluster;
let container: Named<Container>;

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  await addIpv6(hosts);
  const { a, b, c, d } = hosts;
  office = await lab.namespace('office');
  await a.configure([
    `link add eth1 up type veth peer name eth0 netns ${office.netns}`,
    'address add 192.168.7.1/24 dev eth1',
    'address add fd07::1/64 dev eth1',
  ]);
  await office.configure([
    'link set eth0 up',
    'address add 192.168.7.2/24 dev eth0',
    'address add fd07::2/64 dev eth0',
    'route add default via 192.168.7.1',
    'route add default via fd07::1',
  ]);
  await c.configure(['route add 10.5.0.0/16 via 10.99.1.11', 'route add fd05::/48 via 2001:db8:1::11']);
  cluster = await startCluster(
    [a, b, d],
    ['--config', configFile(a, { ...DUAL_STACK, AllowedSources: ALLOWED })],
  );
  container = await containers(lab, cluster.agents);
  for (const name of ['a', 'b', 'd']) await listen(container(name));
  await directPaths(cluster.agents);
});

/** The source addresses that the container on a host sees of a client, one for each family. */
const seenBy = (name: string, client: Namespace): Promise<readonly string[]> =>
  Promise.all(container(name).addresses.map((address) => seenAs(client, address)));
const baseAddresses = (name: string): readonly string[] =>
  cluster.agent(name).subnets.map((subnet) => subnet.replace(/\/.*/, ''));

test("a container sees the client's address where its host can reply directly", async () => {
  expect(await seenBy('a', hosts.c)).toEqual(MACHINE);
  expect(await seenBy('b', hosts.c)).toEqual(MACHINE);
  expect(await seenBy('a', office)).toEqual(OFFICE);
});

test('a client that reaches a container through a tunnel or from another LAN gets replies by the same host', async () => {
  expect(await seenBy('d', hosts.c)).toEqual(baseAddresses('a'));
  expect(await seenBy('b', office)).toEqual(baseAddresses('a'));
  expect(await seenBy('d', office)).toEqual(baseAddresses('a'));
});

test('forged sources are dropped, and an allowed source can reach only containers', async () => {
  const { c, router } = hosts;
  const inNetwork = container('b').address.replace(/\d+$/, '99');
  await c.configure([inNetwork, '192.168.7.99'].map((address) => `address add ${address}/32 dev lo`));
  const toA = { from: c, to: container('a'), destination: container('a').address };
  const passed = await Promise.all([
    arrives({ ...toA, source: inNetwork }, false),
    arrives({ ...toA, source: '192.168.7.99' }, false),
    arrives({ from: office, to: router, destination: '10.99.1.1' }, false),
  ]);
  expect(passed).toEqual([false, false, false]);
});

test('the why command reports whether an external host may connect', async () => {
  const conclusionFor = async (ip: string) =>
    (JSON.parse((await cluster.agent('a').cli(['why', ip, '--json'])).stdout) as WhyAnswer).conclusion;
  expect((await conclusionFor('192.168.7.2')).text).toContain('"AllowedSources" has 192.168.7.0/24');
  expect((await conclusionFor('192.168.8.2')).fix).toContain('add it to "AllowedSources"');
});

test('removing an allowed source range blocks it, and leaves the other ranges open', async () => {
  const file = configFile(hosts.a, { ...DUAL_STACK, AllowedSources: MACHINE });
  await cluster.agent('a').json(['config', 'set', file]);
  for (const address of ['a', 'b', 'd'].flatMap((name) => container(name).addresses))
    await until(`${address} is closed to the office`, () => isBlocked(office, address));
  expect(await seenBy('b', hosts.c)).toEqual(MACHINE);
});

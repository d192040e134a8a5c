/**
 * The checks for the kernel without the modules of iptables, as steps on one cluster with both address
 * families. Host a has a second LAN, d is behind a router, and b has not even the program iptables.
 * They use Node's own test runner, because Vitest would take minutes to start under emulation.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { eventually, passes, until } from '../../../support/eventually.ts';
import { Agent } from '../../../support/lab/agent.ts';
import {
  addIpv6,
  areWell,
  configFile,
  containers,
  DUAL_STACK,
  fourHosts,
  healthy,
  routed,
} from '../../../support/lab/cluster.ts';
import { addPod } from '../../../support/lab/cni.ts';
import { installTools } from '../../../support/lab/firewall-tools.ts';
import { Lab } from '../../../support/lab/lab.ts';
import { LightHost } from '../../../support/lab/light-containers.ts';
import type { Namespace } from '../../../support/lab/namespace.ts';
import { arrives, isBlocked, listen, PORT, seenAs } from '../../../support/lab/sockets.ts';
import { ALLOW_FROM, composeLabels } from '../../../support/samples/restricted.ts';

const CURRENT_PLUGINS = '/var/cache/tsflannel-cni/sid/usr/lib/cni';
const ROUTER = ['10.99.1.1', '2001:db8:1::1'] as const;
const HOST_A = ['10.99.1.11', '2001:db8:1::11'] as const;
const BACK_HOST = ['172.30.0.2', 'fd30::2'] as const;
const FORWARDED_PORT = 9090;
const HOST_PORT = 9091;

const lab = await Lab.createPlain();
// The machine's files are gone once it is off, so a failure prints the agents' logs.
process.prependListener('exit', (code) => {
  if (code !== 0) process.stdout.write(`${lab.report()}\n`);
});
const hosts = await fourHosts(lab);
await addIpv6(hosts);
const back = await addSecondLan();

const a = await LightHost.on(lab, hosts.a);
const d = await LightHost.on(lab, hosts.d);
const PATH = installTools(join(hosts.b.directory, 'tools'), { lacksIptables: true });
const b = new Agent(hosts.b, undefined, { PATH });
const agents = [a.agent, b, d.agent];

const { token } = await a.agent.init([
  '--ip-masq',
  '--iface',
  'eth0',
  '--config',
  configFile(hosts.a, DUAL_STACK),
]);
for (const agent of [b, d.agent]) await agent.join(token, [hosts.a.address]);
await routed(agents);
const shared = await containers(lab, agents);
for (const server of [shared('b'), shared('d'), hosts.router, back]) await listen(server);

await a.agent.json(['network', 'create', 'shop']);
const api = await a.create('api', 'shop', composeLabels('shop', 'api'));
const blog = await a.create('blog', 'shop', composeLabels('blog', 'web'));
const db = await d.create('db', 'shop', {
  ...composeLabels('shop', 'db'),
  'io.tsflannel.service': 'store',
  [ALLOW_FROM]: `api:${PORT}`,
});
await listen(db.namespace);
a.start(api.entry, blog.entry);
d.start(db.entry);

/** Connects a machine to a second card of host a, through which the router tries to reach it. */
async function addSecondLan(): Promise<Namespace> {
  const machine = await lab.namespace('back');
  await hosts.a.configure([
    `link add eth1 up type veth peer name eth0 netns ${machine.netns}`,
    'address add 172.30.0.1/24 dev eth1',
    'address add fd30::1/64 dev eth1 nodad',
  ]);
  await machine.configure([
    'link set eth0 up',
    `address add ${BACK_HOST[0]}/24 dev eth0`,
    `address add ${BACK_HOST[1]}/64 dev eth0 nodad`,
    'route add default via 172.30.0.1',
    'route add default via fd30::1',
  ]);
  await hosts.router.configure(
    BACK_HOST.map((address, family) => `route add ${address} via ${HOST_A[family]}`),
  );
  return machine;
}

/** Checks that a's container reaches those of the other hosts in both families, from its own address. */
async function expectConnected(): Promise<void> {
  for (const server of [shared('b'), shared('d')]) {
    assert.equal(server.addresses.length, 2);
    for (const [family, address] of server.addresses.entries())
      assert.equal(await seenAs(shared('a'), address), shared('a').addresses[family]);
  }
}

async function expectLansApart(): Promise<void> {
  for (const destination of BACK_HOST)
    assert.equal(await arrives({ from: hosts.router, to: back, destination }, false), false);
}

async function inBothFamilies(rule: string): Promise<void> {
  for (const tool of ['iptables', 'ip6tables']) await hosts.a.run([tool, ...rule.split(' ')]);
}

after(async () => {
  await lab[Symbol.asyncDispose]();
  for (const { engine } of [a, d]) await engine[Symbol.asyncDispose]();
});

test('the agents tell what their hosts lack, and write nothing into iptables', async () => {
  await a.agent.shows({ iptablesLacks: 'modules' });
  await b.shows({ iptablesLacks: 'program' });
  assert.doesNotMatch(await hosts.a.run(['nft', 'list', 'tables']), / filter$/m);
});

test('containers are connected directly and through VXLAN', async () => {
  await a.agent.showsPeer('b', { path: 'direct' });
  await a.agent.showsPeer('d', { path: 'vxlan' });
  await expectConnected();
});

test('a container gets replies from an external host, and the LANs stay apart', async () => {
  for (const [family, address] of ROUTER.entries())
    assert.equal(await seenAs(shared('a'), address), HOST_A[family]);
  await expectLansApart();
});

test('DNS resolves a service, whose address leads to a replica on another host', async () => {
  const address = await eventually('the lookup', async () => {
    const output = await api.namespace.run(['busybox', 'nslookup', '-type=a', 'store', ROUTER[0]]);
    return /^Name:.*\nAddress: (\S+)/m.exec(output)?.[1];
  });
  await passes('the connection', () => seenAs(api.namespace, address));
});

test('an enforced policy drops what it does not allow', async () => {
  await seenAs(blog.namespace, db.address);
  await a.agent.json(['network', 'update', 'shop', '--policy', 'enforce', '--yes']);
  await until('the policy holds', () => isBlocked(blog.namespace, db.address));
  assert.equal(await seenAs(api.namespace, db.address), api.address);
});

test("a forwarded port leads to another host's published port, and keeps the client's address", async () => {
  const publish = `fib daddr type local tcp dport ${PORT} dnat to ${shared('d').address}`;
  await hosts.d.run([
    'nft',
    `table ip runtime { chain pre { type nat hook prerouting priority -100; ${publish}; }; }`,
  ]);
  const Ports = [{ IP: '0.0.0.0', Type: 'tcp', PrivatePort: PORT, PublicPort: PORT }];
  d.start({ Id: 'server', Names: ['/server'], networks: [], Ports });

  await a.agent.json(['port', 'add', `${FORWARDED_PORT}:${PORT}`, '--on=a', '--to=d']);
  await passes('the connection', async () =>
    assert.equal(await seenAs(hosts.c, hosts.a.address, FORWARDED_PORT), hosts.c.address),
  );
});

test('all hosts are healthy, and doctor passes', async () => {
  await healthy(agents);
  await areWell([a.agent, b]);
});

test('the printed CNI configuration gives a pod its host port and its masquerade', async () => {
  const config = JSON.stringify(await d.agent.json(['docker-opts', '--format', 'cni']));
  const pod = await lab.namespace('pod');
  const mapping = { hostPort: HOST_PORT, containerPort: PORT, protocol: 'tcp' } as const;
  // Host c runs no agent, and has the subnet free.
  await addPod(hosts.c, pod, config, [mapping], CURRENT_PLUGINS);
  await listen(pod);

  assert.equal(await seenAs(hosts.router, hosts.c.address, HOST_PORT), ROUTER[0]);
  assert.equal(await seenAs(pod, ROUTER[0]), hosts.c.address);
});

test('containers of both kinds of network stay connected under the policy DROP', async () => {
  await inBothFamilies('-P FORWARD DROP');
  await expectConnected();
  assert.equal(await seenAs(api.namespace, db.address), api.address);
  await inBothFamilies('-P FORWARD ACCEPT');
});

test("the administrator's accepts connect the LANs for as long as they exist", async () => {
  await inBothFamilies('-I FORWARD -i eth+ -o eth+ -j ACCEPT');
  for (const [family, address] of BACK_HOST.entries())
    assert.equal(await seenAs(hosts.router, address), ROUTER[family]);
  assert.equal(await seenAs(shared('a'), ROUTER[0]), HOST_A[0]);

  await inBothFamilies('-D FORWARD -i eth+ -o eth+ -j ACCEPT');
  await expectLansApart();
});

test('the LANs stay apart after down, while a bridge keeps forwarding on', async () => {
  await a.agent.stop();
  await a.agent.json(['down', '--yes']);
  assert.equal(await hosts.a.sysctl('net.ipv4.ip_forward'), '1');
  await expectLansApart();
});

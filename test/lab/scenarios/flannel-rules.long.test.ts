/**
 * With the options of takeover.yaml, packets get flannel's verdicts and source addresses. Node a has the clients and kube-proxy's
 * iptables mode, and node b the remote pod and the nftables mode.
 */
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import {
  type Client,
  type Connection,
  FLANNEL_TRAFFIC,
} from '../../support/kubernetes-api/flannel-traffic.ts';
import { ApiGateway } from '../../support/kubernetes-api/gateway.ts';
import { nodeObject, prefixed } from '../../support/kubernetes-api/nodes.ts';
import { createPodAgent } from '../../support/kubernetes-api/pod-agent.ts';
import { proxyWithIptables, proxyWithNftables } from '../../support/kubernetes-api/service-rules.ts';
import { StandInApi } from '../../support/kubernetes-api/stand-in.ts';
import type { Agent } from '../../support/lab/agent.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { connectTcp, reaches, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const NETWORK = '10.244.0.0/16';
const IPV6_NETWORK = 'fd44::/56';
const POD = '10.244.0.3';
const REMOTE = '10.244.2.8';
const OWN_RULES = ['--kube-subnet-mgr', '--iface=eth0', '--ip-masq', '--flannel-cni'];
const PATCHED = [...OWN_RULES, '--flannel-rules'];

interface LabNode {
  readonly host: Host;
  readonly agent: Agent;
  readonly pod: Container;
}

const api = new StandInApi();
const servers: Server[] = [];
let gateway: ApiGateway;
let a: LabNode;
let b: LabNode;
let clients: Readonly<Record<Client, Namespace>>;

useLab(async (lab) => {
  gateway = await ApiGateway.start(api.handle);
  const l2 = await lab.l2('first');
  const back = await lab.l2('back');
  const lan = await lab.host('lan', { l2, address: '10.99.1.1/24' });
  const onLan = { l2, gateway: lan.address };
  const card = { l2: back, address: '172.30.0.1/24' };
  a = await addNode(
    lab,
    await lab.host('a', { ...onLan, address: '10.99.1.11/24', second: card }),
    POD,
    'fd44::2',
  );
  b = await addNode(
    lab,
    await lab.host('b', { ...onLan, address: '10.99.1.12/24' }),
    REMOTE,
    'fd44:0:0:2::8',
  );
  const second = await lab.host('second', { l2: back, address: '172.30.0.2/24', gateway: '172.30.0.1' });
  const docker = await lab.container('docker', a.host, {
    address: '172.17.0.2/16',
    gateway: '172.17.0.1/16',
  });
  const vm = await lab.container('vm', a.host, {
    address: '192.168.122.2/24',
    gateway: '192.168.122.1/24',
    bridge: 'virbr0',
  });
  clients = { pod: a.pod, remote: b.pod, node: a.host, lan, second, docker };
  for (const namespace of [a.pod, b.pod, b.host, lan, second, docker, vm]) await serve(namespace);
  await addAdministratorsSettings();
  await addServices();
  configure('vxlan');
  await Promise.all([a, b].map(({ agent }) => agent.agent(PATCHED)));
});

afterAll(async () => {
  for (const server of servers) server.close();
  await gateway[Symbol.asyncDispose]();
});

async function addNode(lab: Lab, host: Host, podIp: string, podIpv6: string): Promise<LabNode> {
  const endingIn = (ip: string, end: string): string => ip.replace(/\d+$/, end);
  await host.ip(`address add fd99::${host.address.slice(-2)}/64 dev eth0 nodad`);
  for (const key of ['ipv4.ip_forward', 'ipv6.conf.all.forwarding', 'ipv4.conf.all.route_localnet'])
    await host.sysctl(`net.${key}`, 1);
  for (const tool of ['iptables', 'ip6tables']) await host.sysctl(`net.bridge.bridge-nf-call-${tool}`, 1);
  await host.sysctl('net.ipv6.conf.eth0.accept_ra', 0);
  const pod = await lab.container(`pod-${host.name}`, host, {
    address: `${podIp}/24`,
    gateway: endingIn(podIp, '1/24'),
    second: { address: `${podIpv6}/64`, gateway: endingIn(podIpv6, '1/64') },
    bridge: 'cni0',
    mtu: 1450,
  });
  await host.run(['sh', '-c', 'bridge link set dev "$(ls /sys/class/net/cni0/brif)" hairpin on']);
  api.put(nodeObject(`node-${host.name}`, { podCIDRs: [endingIn(podIp, '0/24'), endingIn(podIpv6, '/64')] }));
  const agent = await createPodAgent(host, gateway);
  writeFileSync(join(host.directory, 'net.d/10-flannel.conflist'), '{"name": "cbr0", "type": "flannel"}');
  return { host, pod, agent };
}

/** Tells each client on port 80 its address. */
async function serve({ netns }: Namespace): Promise<void> {
  const server = createServer((socket) =>
    socket.on('error', () => undefined).end(`${socket.remoteAddress?.replace('::ffff:', '')}\n`),
  );
  servers.push(server);
  inNamespace(netns, () => server.listen(80));
  await once(server, 'listening');
}

async function addAdministratorsSettings(): Promise<void> {
  await clients.lan.configure([
    ...['10.99.1.2/24', '10.99.1.3/24', 'fd99::1/64 nodad'].map(
      (address) => `address add dev eth0 ${address}`,
    ),
    // Two machines within the pod network, behind the default route and behind a static one.
    ...['10.244.200.5', '10.244.201.5'].map((address) => `address add ${address} dev lo`),
    ...[NETWORK, '10.96.0.0/16'].map((range) => `route add ${range} via 10.99.1.11`),
    `route add ${IPV6_NETWORK} via fd99::11`,
  ]);
  await a.pod.ip('address add 10.8.0.2 dev lo');
  await a.host.configure([
    'address add 10.99.1.100/32 dev eth0',
    'route add default via fd99::1',
    'route add 10.244.201.0/24 via 10.99.1.2',
    `route add 10.8.0.0/24 via ${POD}`,
  ]);
  const input = `*nat
-A PREROUTING -p tcp --dport 9000 -j DNAT --to-destination ${REMOTE}:80
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A POSTROUTING -s ${POD} -d 10.99.1.2 -j SNAT --to-source 10.99.1.100
-A POSTROUTING -s ${NETWORK} -d 10.99.1.3 -j ACCEPT
COMMIT
`;
  await a.host.run(['iptables-restore', '--noflush'], { input });
}

async function addServices(): Promise<void> {
  await proxyWithIptables(a.host, NETWORK, [
    { address: '10.96.0.2', port: 80, endpoint: REMOTE, masquerades: 'external' },
    { address: '10.244.250.1', port: 80, endpoint: REMOTE, masquerades: 'external' },
    { address: '10.96.0.3', port: 80, endpoint: POD, masquerades: 'external' },
    { address: '10.99.1.11,127.0.0.1,172.30.0.1', port: 30_000, endpoint: REMOTE, masquerades: 'all' },
    { address: '10.99.1.11', port: 30_001, endpoint: POD, masquerades: 'none' },
    { address: '10.99.1.11', port: 8080, endpoint: POD, masquerades: 'none' },
    { address: '10.99.1.100', port: 81, endpoint: REMOTE, masquerades: 'all' },
    { address: '10.99.1.100', port: 82, endpoint: POD, masquerades: 'none' },
    { address: '10.99.1.202', port: 80, endpoint: REMOTE, masquerades: 'none' },
  ]);
  await proxyWithIptables(a.host, IPV6_NETWORK, [
    { address: 'fd96::2', port: 80, endpoint: 'fd44:0:0:2::8', masquerades: 'external' },
    { address: 'fd96::3', port: 80, endpoint: 'fd44::2', masquerades: 'external' },
    { address: 'fd99::11', port: 30_000, endpoint: 'fd44:0:0:2::8', masquerades: 'all' },
    { address: 'fd99::11', port: 8080, endpoint: 'fd44::2', masquerades: 'none' },
  ]);
  await proxyWithNftables(b.host, NETWORK, [
    { address: '10.96.0.3', port: 80, endpoint: POD, masquerades: 'external' },
    { address: '10.99.1.12', port: 30_000, endpoint: POD, masquerades: 'all' },
    { address: '10.99.1.12', port: 8080, endpoint: REMOTE, masquerades: 'none' },
  ]);
}

/** Gives node a the masquerade of `EnableNFTables`. */
async function addFlannelTable(): Promise<void> {
  const input = `table ip flannel-ipv4 {
    chain postrtg { type nat hook postrouting priority srcnat; ip saddr ${NETWORK} ip daddr != ${NETWORK} masquerade; }
  }`;
  await a.host.run(['nft', '-f', '-'], { input });
}

function configure(Type: string): void {
  const netConf = { Network: NETWORK, EnableIPv6: true, IPv6Network: IPV6_NETWORK, Backend: { Type } };
  for (const { host } of [a, b])
    writeFileSync(join(host.directory, 'net-conf.json'), JSON.stringify(netConf));
}

async function sourceOf([, client, host, port, , localAddress]: Connection): Promise<string | null> {
  if (localAddress === undefined) return await connectTcp(clients[client], host, port);
  const options = JSON.stringify({ host, port, localAddress, timeout: 3_000 });
  const script = `net.connect(${options}).on('timeout', process.exit).pipe(process.stdout)`;
  return (await clients[client].tryRun([process.execPath, '-e', script])).stdout.trim();
}

test.each(['ACCEPT', 'DROP'])(
  "under the policy %s, all traffic has flannel's source addresses",
  async (policy) => {
    for (const { host } of [a, b])
      for (const tool of ['iptables', 'ip6tables']) await host.run([tool, '-P', 'FORWARD', policy]);
    for (const address of [REMOTE, 'fd44:0:0:2::8']) await reaches(a.pod, address);
    const seen: string[] = [];
    for (const connection of FLANNEL_TRAFFIC) seen.push(`${connection[0]}: ${await sourceOf(connection)}`);
    expect(seen).toEqual(FLANNEL_TRAFFIC.map(([name, , , , seenAs]) => `${name}: ${seenAs}`));
  },
);

test('Services and machines within Network stay reachable, and are no problem', async () => {
  expect(await connectTcp(a.host, '10.244.250.1', 80)).toBe('10.244.0.0');
  expect(await connectTcp(a.host, '10.244.200.5', 80)).toBe(a.host.address);
  expect(await a.host.ip('route get 10.244.201.5')).toContain('via 10.99.1.2');
  await a.agent.shows({ problems: [] });
  await becomes('the findings', () => a.agent.doctor(), { problems: [] });
});

test("pods keep flannel's MTU with dual stack, and large packets cross the tunnel", async () => {
  await a.agent.shows({ lease: { mtu: 1450 } });
  for (const address of [REMOTE, 'fd44:0:0:2::8'])
    await a.pod.run(['ping', '-c', '5', '-i', '0.2', '-s', '4000', address]);
});

test("a deleted rule returns, behind the administrator's rule in flannel's chain", async () => {
  const nat = (words: string): Promise<string> => a.host.run(['iptables', '-t', 'nat', ...words.split(' ')]);
  await nat('-I FLANNEL-POSTRTG -d 10.99.7.0/24 -j RETURN');
  const before = await nat('-S FLANNEL-POSTRTG');
  await nat('-D FLANNEL-POSTRTG 3');
  await becomes('the chain', () => nat('-S FLANNEL-POSTRTG'), before);
});

test("flannel's nftables table stays in an upgrade that would change a source, and goes in a takeover", async () => {
  await a.agent.stop();
  await addFlannelTable();
  await a.agent.agent(PATCHED);
  expect(await connectTcp(a.pod, '10.99.1.3', 80)).toBe(a.host.address);
  // This also empties the chain, so the next start finds what flanneld leaves.
  await a.agent.restart(PATCHED.filter((option) => option !== '--ip-masq'));
  expect(await connectTcp(a.pod, '10.99.1.1', 80)).toBe(a.host.address);
  await a.agent.restart(PATCHED);
  expect(await a.host.run(['nft', 'list tables'])).not.toContain('flannel-ipv4');
  expect(await connectTcp(a.pod, '10.99.1.1', 80)).toBe(a.host.address);
  expect(await connectTcp(a.pod, '10.99.1.3', 80)).toBe(POD);
});

test("switching to tsflannel's filters and back loses no packet between pods", async () => {
  const traffic = await startTraffic([[a.pod, b.pod]]);
  await a.agent.restart([...OWN_RULES, '--adopt-flannel=false']);
  expect(await connectTcp(clients.lan, POD, 80)).toBeNull();
  await a.agent.restart(PATCHED);
  expect(await connectTcp(clients.lan, POD, 80)).toBe('10.99.1.1');
  expect(await traffic.lost()).toBe(0);
  expect(await a.host.run(['iptables-save'])).not.toContain('TSFLANNEL');
});

test('a node that announces a floating address is reached', async () => {
  await b.host.ip('address add 10.99.1.112/32 dev eth0');
  api.patch('node-b', { metadata: { annotations: prefixed({ 'public-ip-overwrite': '10.99.1.112' }) } });
  await becomes('the tunnel', () => a.host.run(['bridge', 'fdb']), /dst 10\.99\.1\.112/);
  await reaches(a.pod, REMOTE);
});

test("with host-gw and --ip-masq=false, pods keep their address, and the fallback's port is closed", async () => {
  configure('host-gw');
  await a.agent.stop();
  await addFlannelTable();
  await Promise.all([a, b].map(({ agent }) => agent.restart([...PATCHED, '--ip-masq=false'])));
  await reaches(a.pod, REMOTE);
  expect(await connectTcp(a.pod, '10.99.1.1', 80)).toBe(POD);
  expect(await a.host.run(['nft', 'list table ip tsflannel'])).toMatch(/udp dport 8472 .* drop/);
});

test('with iptables-legacy, which has no events, a flushed masquerade returns too', async () => {
  await b.host.run(['iptables-legacy', '-N', 'KUBE-KUBELET-CANARY']);
  await b.agent.restart([...PATCHED, '--iptables-resync=1']);
  const nat = (command: string) =>
    b.host.run(['iptables-legacy', '-w', '-t', 'nat', command, 'FLANNEL-POSTRTG']);
  const before = await nat('-S');
  expect(before).toContain('MASQUERADE');
  await b.agent.ask('resync', {});
  await nat('-F');
  await becomes('the chain', () => nat('-S'), before);
});

test("down removes flannel's chains", async () => {
  await a.agent.stop();
  await a.agent.json(['down']);
  expect(await a.host.run(['sh', '-c', 'iptables-save; ip6tables-save; nft list tables'])).not.toMatch(
    /flannel/i,
  );
});

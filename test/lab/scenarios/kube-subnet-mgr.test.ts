/**
 * Agents with `--kube-subnet-mgr` on real kernels, with a read-only /proc/sys as in a pod. They take two nodes over from
 * flannel's VXLAN state, and later run host-gw in both address families.
 */

import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import { ApiGateway } from '../../support/kubernetes-api/gateway.ts';
import { agentAnnotations, nodeObject, PREFIX } from '../../support/kubernetes-api/nodes.ts';
import { createPodAgent } from '../../support/kubernetes-api/pod-agent.ts';
import { StandInApi } from '../../support/kubernetes-api/stand-in.ts';
import type { Agent } from '../../support/lab/agent.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { orderedPairs, reaches, startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const NETWORK = '10.42.0.0/16';

interface LabNode {
  readonly host: Host;
  readonly agent: Agent;
  readonly pod: Container;
  readonly podCidr: string;
  /** The base address of the podCIDR. */
  readonly base: string;
  readonly mac: string;
}

const api = new StandInApi();
let gateway: ApiGateway;
let a: LabNode;
let b: LabNode;

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  gateway = await ApiGateway.start(api.handle);
  const addNode = async (name: string, number: number, length: number): Promise<LabNode> => {
    const host = await lab.host(name, { l2, address: `10.99.1.1${number}/24` });
    await host.ip(`address add fd00:99::1${number}/64 dev eth0 nodad`);
    const agent = await createPodAgent(host, gateway);
    const prefix = `10.42.${number}`;
    const pod = await lab.container(`pod-${name}`, host, {
      address: `${prefix}.2/${length}`,
      gateway: `${prefix}.1/${length}`,
      bridge: 'cni0',
      mtu: 1450,
    });
    const [podCidr, mac] = [`${prefix}.0/${length}`, `6a:00:00:00:00:0${number}`];
    const annotations = agentAnnotations({ publicIp: host.address, backendType: 'vxlan', mac });
    api.put(nodeObject(`node-${name}`, { podCIDRs: [podCidr, `fd00:42:0:${number}::/64`], annotations }));
    return { host, agent, pod, podCidr, base: `${prefix}.0`, mac };
  };
  // Kubernetes also hands out the network's first subnet, and podCIDRs need not have one length.
  a = await addNode('a', 0, 24);
  b = await addNode('b', 1, 25);
  await imitateFlannel(a, b);
  await imitateFlannel(b, a);
  configure({ Backend: { Type: 'vxlan' } });
});

afterAll(() => gateway[Symbol.asyncDispose]());

function configure(netConf: object): void {
  for (const { host } of [a, b])
    writeFileSync(join(host.directory, 'net-conf.json'), JSON.stringify({ Network: NETWORK, ...netConf }));
}

/** Includes a route to a node that is gone. */
async function imitateFlannel({ host, mac, base }: LabNode, peer: LabNode): Promise<void> {
  await host.sysctl('net.ipv4.ip_forward', 1);
  await host.configure([
    `link add flannel.1 address ${mac} type vxlan id 1 local ${host.address} dev eth0 dstport 8472 nolearning`,
    `address add ${base}/32 dev flannel.1`,
    'link set flannel.1 up',
    `neighbour add ${peer.base} lladdr ${peer.mac} dev flannel.1 nud permanent`,
    `route add ${peer.podCidr} via ${peer.base} dev flannel.1 onlink`,
    'route add 10.42.9.0/24 via 10.42.9.0 dev flannel.1 onlink',
  ]);
  await host.run(['bridge', 'fdb', 'add', peer.mac, 'dev', 'flannel.1', 'dst', peer.host.address]);
  const input = `*filter
:FORWARD DROP
:FLANNEL-FWD -
-A FORWARD -j FLANNEL-FWD
-A FLANNEL-FWD -s ${NETWORK} -j ACCEPT
-A FLANNEL-FWD -d ${NETWORK} -j ACCEPT
COMMIT
`;
  await host.run(['iptables-restore', '--noflush'], { input });
}

const ARGUMENTS = ['--ip-masq', '--kube-subnet-mgr', '-iface=eth0', '-v=2'];
const findings = async ({ agent }: LabNode): Promise<readonly string[]> => (await agent.doctor()).problems;

test('a takeover, node by node, and a restart without the API server lose no packet', async () => {
  const traffic = await startTraffic(orderedPairs([a.pod, b.pod]));
  await a.agent.agent(ARGUMENTS);
  await a.agent.shows({ problems: [], peers: [{ name: 'node-b', path: 'vxlan' }] });
  await b.agent.agent([...ARGUMENTS, '--flannel-rules']);
  await b.agent.shows({ problems: [], peers: [{ name: 'node-a', path: 'vxlan' }] });
  gateway.setDown(true);
  await a.agent.restart(ARGUMENTS);
  gateway.setDown(false);
  expect(await traffic.lost()).toBe(0);
  expect(api.get('node-a')?.metadata.annotations?.[`${PREFIX}backend-data`]).toContain(a.mac);
  for (const { host } of [a, b]) expect(await host.ip('route show proto boot')).toBe('');
  expect(await a.host.run(['iptables-save'])).not.toContain(' FLANNEL-FWD');
  expect(await b.host.run(['iptables-save'])).toContain('-A FLANNEL-POSTRTG -m mark --mark 0x4000/0x4000 ');
  expect(await b.host.run(['nft', 'list table ip tsflannel'])).not.toMatch(/(?<!log group \d+) drop/);
});

test('ping takes the name of a Node, and doctor finds no fault', async () => {
  expect(await a.agent.ask('ping', { target: 'node-b', size: null })).toMatchObject({
    result: 'answered',
    path: 'vxlan',
  });
  await a.agent.reportsOnly([]);
  await becomes('the findings', () => findings(a), []);
});

async function probe(): Promise<string> {
  const url = 'http://127.0.0.1:6474/readyz?peer';
  return (await a.host.run(['curl', '--silent', '--noproxy', '*', url])).trim();
}

function drop(hook: string, match: string): readonly string[] {
  return [
    'nft',
    `table inet closed { chain ${hook} { type filter hook ${hook} priority 0; ${match} drop; }; }`,
  ];
}

test('the readiness probe fails after a restart with a dead tunnel, but not where only pings are dropped', async () => {
  api.patch('node-b', { status: { conditions: [{ type: 'Ready', status: 'True' }] } });
  for (const { host } of [a, b]) await host.run(drop('input', 'ip protocol icmp'));
  await b.host.run(drop('prerouting', 'udp dport 8472'));

  await a.agent.restart([...ARGUMENTS, '--healthz-port=6474']);
  await a.agent.showsPeer('node-b', { reason: expect.stringContaining('no probe has ever had a reply') });
  expect(await probe()).toBe('no peer has replied since the agent started');

  await b.host.run(['nft', 'flush chain inet closed prerouting']);
  await becomes('the readiness probe', probe, 'flanneld is ready');
  for (const { host } of [a, b]) await host.run(['nft', 'delete table inet closed']);
});

test("a node that drops its outgoing probes is ready, unless it drops the tunnel's or the pods' packets too", async () => {
  await a.host.run(drop('output', `ip daddr ${NETWORK} ct state new`));
  await a.host.run(drop('output', 'udp dport 8472'));
  await a.agent.restart([...ARGUMENTS, '--healthz-port=6474']);
  const { fix } = await a.agent.reports('host-firewall-limits-output', /probes.*tunnel/);
  expect(await probe()).toBe('no peer has replied since the agent started');

  await a.host.run(['sh', '-c', /"(nft [^"]* 8472 accept)"/.exec(fix)?.[1] ?? 'false']);
  await becomes('the readiness probe', probe, 'flanneld is ready');
  await reaches(a.pod, b.pod.address);
  await a.agent.json(['status', '--wait', 'healthy', '--timeout', '60s']);

  for (const [hook, match] of [
    ['input', 'udp dport 8472'],
    ['forward', `ip saddr ${NETWORK}`],
  ] as const) {
    await becomes('the readiness probe', probe, 'flanneld is ready');
    await a.host.run(drop(hook, match));
    await becomes('the readiness probe', probe, 'no peer has replied since the agent started');
    await a.host.run(['nft', `flush chain inet closed ${hook}`]);
  }
  await a.host.run(['nft', 'delete table inet closed']);
});

test('without an agent, doctor checks the routes against the cached Nodes', async () => {
  await a.agent.stop();
  await a.host.ip(`route flush ${b.podCidr}`);
  const { results } = await becomes('the findings', () => a.agent.doctor(), {
    problems: ['D01 route-missing', 'D23 agent-not-running'],
  });
  expect(JSON.stringify(results)).not.toContain('systemctl');
});

test('down leaves nothing behind, and flannel can return', async () => {
  await a.agent.json(['down']);
  expect(await a.host.run(['nft', 'list', 'ruleset'])).not.toMatch(/tsflannel/i);
  expect(await a.host.ip('route show table all proto 139')).toBe('');
  expect(readdirSync(join(a.host.directory, 'net.d'))).toEqual([]);
  await imitateFlannel(a, b);
  expect(await a.agent.json(['down'])).toMatchObject({ removed: [] });
  await reaches(a.pod, b.pod.address);
});

test('host-gw with dual stack names the sysctls that the pod cannot set, and falls back to VXLAN', async () => {
  configure({ EnableIPv6: true, IPv6Network: 'fd00:42::/48', Backend: { Type: 'host-gw' } });
  await Promise.all([a.agent.agent(ARGUMENTS), b.agent.restart(ARGUMENTS)]);
  // Forwarding that is off breaks nothing until pods have IPv6 addresses.
  await a.agent.reports('node-sysctl');
  await a.agent.reportsNo('pods-not-forwarded');
  for (const [number, { host, pod }] of [a, b].entries()) {
    await host.ip(`address add fd00:42:0:${number}::1/64 dev cni0 nodad`);
    await pod.configure([
      `address add fd00:42:0:${number}::2/64 dev eth0 nodad`,
      `route add default via fd00:42:0:${number}::1`,
    ]);
  }
  const advice = {
    'pods-not-forwarded': 'sysctl -w net.ipv6.conf.all.forwarding=1',
    'node-sysctl': 'sysctl -w net.ipv6.fwmark_reflect=1',
  };
  for (const { agent, host } of [a, b])
    for (const [code, command] of Object.entries(advice)) {
      await agent.reports(code, { fix: command });
      await host.run(command.split(' '));
      await agent.reportsNo(code);
    }
  await a.agent.shows({ health: 'healthy', peers: [{ path: 'direct' }] });
  await reaches(a.pod, 'fd00:42:0:1::2');

  const filter = `table netdev cloud { chain in { type filter hook ingress device eth0 priority -500; ip saddr ${NETWORK} drop; ip6 saddr fd00:42::/48 drop; }; }`;
  await b.host.run(['nft', filter]);
  await Promise.all([reaches(a.pod, b.pod.address), reaches(a.pod, 'fd00:42:0:1::2')]);
  await a.agent.showsPeer('node-b', { path: 'vxlan' });
});

test('a node that announces a floating address is reached through the tunnel', async () => {
  await b.host.ip('address add 10.99.1.111/32 dev eth0');
  api.patch('node-b', { metadata: { annotations: { [`${PREFIX}public-ip-overwrite`]: '10.99.1.111' } } });
  await becomes(
    'the members',
    () => a.host.run(['nft', 'list set ip tsflannel tsf-members']),
    /10\.99\.1\.111/,
  );
  await reaches(a.pod, b.pod.address);
});

test('with another podCIDR, cni0 loses both former gateways, and a pod is an error until it is gone', async () => {
  api.put(nodeObject('node-a', { podCIDRs: ['10.42.5.0/24', 'fd00:42:0:5::/64'] }));
  await becomes("cni0's addresses", () => a.host.ip('-oneline address show dev cni0 scope global'), '');
  await a.agent.reports('pods-outside-subnet', { text: a.pod.address });

  await a.pod.configure(['link delete eth0']);
  await a.agent.shows({ health: 'healthy' });
});

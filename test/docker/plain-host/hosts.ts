/**
 * Builds a member and a plain Docker host with the same engine, networks and containers. A second member and a machine of the
 * LAN route to all those networks. The long run adds a named network, and a second container on each network.
 */
import { writeFileSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import { expect } from 'vitest';
import { cidrOf } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { type DebianEngine, type Engine, startEngine } from '../../support/docker/docker-engine.ts';
import { eventually } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { routed } from '../../support/lab/cluster.ts';
import type { Host, L2, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { listen, seenAs } from '../../support/lab/sockets.ts';
import {
  buildSite,
  type Client,
  type ClientRole,
  type NetworkRole,
  PROGRAM_PORT,
  type Site,
  type SiteNetwork,
} from './site.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** The last part of each machine's addresses. */
const NUMBERS = { lan: 1, peer: 20, member: 21, plain: 22 } as const;
type Machine = keyof typeof NUMBERS;

export interface Setup {
  readonly which: DebianEngine;
  /** The Docker network that has the member's subnet. */
  readonly shared: 'bridge' | 'tsflannel';
  readonly hasProxy: boolean;
  /** The program that starts first, and so turns forwarding on. */
  readonly first: 'agent' | 'Docker';
}

function lanAddresses(name: Machine): readonly [string, string] {
  return [`10.99.1.${NUMBERS[name]}`, `2001:db8:1::${NUMBERS[name]}`];
}

function gatewaysOf(name: Machine, role: NetworkRole): readonly [string, string] {
  const number = NUMBERS[name];
  if (name === 'member' && role === 'shared') return ['10.5.2.1', 'fd05:0:0:2::1'];
  const index = 1 + ['shared', 'named', 'docker0', 'ordinary', 'internal'].indexOf(role);
  return [`172.${number}.${index}.1`, `fd${number}:${index}::1`];
}

function subnetOf(gateway: string): string {
  return cidrOf(toIp(gateway), isIP(gateway) === 4 ? 24 : 64);
}

async function createHost(lab: Lab, l2: L2, name: Machine): Promise<Host> {
  const [address, ipv6] = lanAddresses(name);
  const host = await lab.host(name, { l2, address: `${address}/24` });
  await host.ip(`address add ${ipv6}/64 dev eth0`);
  return host;
}

/** The member's docker0 gets the options of `docker-opts` instead, if it is the shared network. */
function docker0Flags(name: Machine, { shared }: Setup): readonly string[] {
  const [ipv4, ipv6] = gatewaysOf(name, shared === 'bridge' ? 'shared' : 'docker0');
  return [`--bip=${ipv4}/24`, '--ipv6', `--fixed-cidr-v6=${subnetOf(ipv6)}`];
}

function startDocker(host: Host, { which, hasProxy }: Setup, flags: readonly string[]): Promise<Engine> {
  return startEngine(host.netns, host.directory, [`--userland-proxy=${hasProxy}`, ...flags], which);
}

async function createNetwork(engine: Engine, machine: Machine, role: NetworkRole): Promise<SiteNetwork> {
  const both = gatewaysOf(machine, role);
  const gateways = role === 'named' ? [both[0]] : both;
  const subnets = gateways.map((gateway) => `--subnet=${subnetOf(gateway)}`);
  const options = [`--ipv6=${role !== 'named'}`, `--internal=${role === 'internal'}`];
  await engine.docker(['network', 'create', ...options, ...subnets, role]);
  return { role, name: role, gateways };
}

interface DockerHost {
  readonly machine: Machine;
  readonly host: Host;
  readonly engine: Engine;
  /** The networks that are the cluster's on a member. */
  readonly networks: readonly SiteNetwork[];
}

async function startPlain(host: Host, setup: Setup): Promise<DockerHost> {
  const engine = await startDocker(host, setup, docker0Flags('plain', setup));
  const networks: SiteNetwork[] = [];
  if (setup.shared === 'bridge')
    networks.push({ role: 'shared', name: 'bridge', gateways: gatewaysOf('plain', 'shared') });
  else networks.push(await createNetwork(engine, 'plain', 'shared'));
  if (LONG) networks.push(await createNetwork(engine, 'plain', 'named'));
  return { machine: 'plain', host, engine, networks };
}

async function startMember(agent: Agent, peer: Agent, setup: Setup): Promise<DockerHost> {
  const { host } = agent;
  const config = join(peer.host.directory, 'network.json');
  writeFileSync(
    config,
    JSON.stringify({ Network: '10.5.0.0/16', EnableIPv6: true, IPv6Network: 'fd05::/48' }),
  );
  const { token } = await peer.init(['--config', config, '--peers', peer.host.address]);
  await agent.join(token, [peer.host.address]);
  const flags =
    setup.shared === 'bridge'
      ? (await agent.cli(['docker-opts'])).stdout.trim().split(' ')
      : docker0Flags('member', setup);
  if (setup.first === 'Docker') await takeDown(agent);
  expect(await host.sysctl('net.ipv4.ip_forward')).toBe(setup.first === 'agent' ? '1' : '0');
  const engine = await startDocker(host, setup, flags);
  if (setup.first === 'Docker') await agent.agent();
  if (setup.shared === 'tsflannel') await agent.json(['docker-opts', '--apply']);
  await routed([agent, peer]);

  const networks: SiteNetwork[] = [
    { role: 'shared', name: setup.shared, gateways: gatewaysOf('member', 'shared') },
  ];
  if (LONG) {
    await peer.json(['network', 'create', 'named']);
    const inspect = ['network', 'inspect', '--format', '{{(index .IPAM.Config 0).Gateway}}', 'named'];
    const gateway = await eventually('the named network', () => engine.docker(inspect));
    networks.push({ role: 'named', name: 'named', gateways: [gateway.trim()] });
  }
  return { machine: 'member', host, engine, networks };
}

export async function takeDown(agent: Agent): Promise<void> {
  await agent.stop();
  await agent.json(['down', '--yes']);
}

/** Adds Docker's own networks and all containers, and routes the LAN and the peer to them. */
async function furnish(docker: DockerHost, { shared }: Setup, lan: Host, peer: Host): Promise<Site> {
  const { machine, host, engine } = docker;
  const local = [
    await createNetwork(engine, machine, 'ordinary'),
    await createNetwork(engine, machine, 'internal'),
  ];
  if (shared !== 'bridge')
    local.push({ role: 'docker0', name: 'bridge', gateways: gatewaysOf(machine, 'docker0') });
  const networks = [...docker.networks, ...local];
  await routeTo(lan, machine, networks);
  await routeTo(peer, machine, machine === 'member' ? local : networks);
  return await buildSite({
    host,
    engine,
    networks,
    lanAddresses: lanAddresses(machine),
    hasNeighbours: LONG,
  });
}

async function routeTo(from: Host, machine: Machine, networks: readonly SiteNetwork[]): Promise<void> {
  const route = (gateway: string, family: number): string =>
    `route add ${subnetOf(gateway)} via ${lanAddresses(machine)[family]}`;
  await from.configure(networks.flatMap(({ gateways }) => gateways.map(route)));
}

/** The LAN, and another member with two bridges that are masqueraded as Docker's are. */
async function buildOutside(lab: Lab, lan: Host, peer: Agent): Promise<Site> {
  const shared = await peer.container(lab);
  const onPrivate = await lab.container('private', peer.host, {
    address: '172.20.1.2/24',
    gateway: '172.20.1.1/24',
    bridge: 'br-0123456789ab',
  });
  // A bridge counts as a runtime's only if its ports are named as Docker names them.
  const [port] = /^\w+/.exec(await peer.host.ip('-brief link show master br-0123456789ab')) ?? [];
  await peer.host.configure([`link set ${port} down`, `link set ${port} name veth-private up`]);
  for (const tool of ['iptables', 'ip6tables'])
    await peer.host.run([
      tool,
      ...'-t nat -A POSTROUTING -m addrtype ! --src-type LOCAL -o eth0 -j MASQUERADE'.split(' '),
    ]);
  await listen(lan, [PROGRAM_PORT]);
  // The kernel may take a second to notice that the renamed port has its carrier back.
  await seenAs(onPrivate, lan.address, PROGRAM_PORT);
  const client = (role: ClientRole, namespace: Namespace): Client => ({ role, name: role, namespace });
  return {
    clients: [
      client('LAN', lan),
      client('peer', peer.host),
      client("peer's shared", shared),
      client("peer's private", onPrivate),
    ],
    targets: lanAddresses('lan').map((address) => ({
      name: 'server in the LAN',
      kind: 'program',
      at: 'LAN',
      address,
      port: PROGRAM_PORT,
    })),
  };
}

export interface Hosts {
  readonly agent: Agent;
  readonly peer: Agent;
  /** The member's. */
  readonly engine: Engine;
  readonly member: Site;
  readonly plain: Site;
  readonly outside: Site;
}

export async function buildHosts(lab: Lab, setup: Setup): Promise<Hosts> {
  const l2 = await lab.l2('x');
  const lan = await createHost(lab, l2, 'lan');
  const peer = new Agent(await createHost(lab, l2, 'peer'));
  const agent = new Agent(await createHost(lab, l2, 'member'));
  const plainHost = await createHost(lab, l2, 'plain');
  const toSite = (docker: DockerHost): Promise<Site> => furnish(docker, setup, lan, peer.host);
  const starting = startMember(agent, peer, setup);
  const [member, plain] = await Promise.all([
    starting.then(toSite),
    startPlain(plainHost, setup).then(toSite),
  ]);
  const { engine } = await starting;
  return { agent, peer, engine, member, plain, outside: await buildOutside(lab, lan, peer) };
}

/**
 * Measures one TCP stream between two containers over the path and the firewall that two real agents have set up. It is
 * compared with the same routes made by hand on hosts without an agent: bare hosts, which have no rules and track no
 * connections, and hosts with Docker's rules, like those of the agents. The streams take short turns, because the
 * machine is noisy.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { startCluster } from '../lab/cluster.ts';
import type { Program } from '../lab/command.ts';
import { eventually } from '../lab/eventually.ts';
import { DOCKER_RULES, startDocker } from '../lab/firewall/docker-rules.ts';
import { type Container, type Host, type L2, Lab } from '../lab/lab.ts';
import { hasIperf, sentBytes, serveIperf } from './machine.ts';
import { round, type Summary, summary } from './statistics.ts';

/** The length of one turn. It is shorter than the disturbances of the machine, so that those affect all streams alike. */
const TURN_MS = 100;
/** The time that a resumed stream needs to regain its speed. */
const WARM_UP_MS = 10;
const FLOWING_BYTES = 1_000_000;
/** The duration that iperf3 is given, which is longer than any measurement. */
const STREAM_SECONDS = 86_400;

export interface Throughput {
  readonly byAgentGbitPerSecond: Summary | null;
  /** The throughput on hosts without any firewall rules, which is the most that the routes could carry. */
  readonly byHandOnBareHostsGbitPerSecond: Summary | null;
  /** The throughput on hosts with Docker's rules, which every host that runs containers has. */
  readonly byHandGbitPerSecond: Summary | null;
  /** The agents' throughput divided by the hand-made one, in each round. */
  readonly ratio: Summary | null;
  readonly ratioToBareHosts: Summary | null;
}

export type PathKind = 'direct' | 'vxlan';

/** Measures one kind of path; null if iperf3 is not installed. */
export async function measureThroughput(
  kind: PathKind,
  pairs: number,
  seconds: number,
): Promise<Throughput | null> {
  if (!(await hasIperf())) return null;
  await using lab = await Lab.create();
  const l2 = await lab.l2('x');
  const streams = [
    await Stream.open(await agentPair(lab, l2, kind)),
    await Stream.open(await handPair(lab, l2, kind, 13, true)),
    await Stream.open(await handPair(lab, l2, kind, 15, false)),
  ];
  const rates = streams.map((): number[] => []);
  for (let pair = 0; pair < pairs; pair++) {
    for (let turn = 0; turn < (seconds * 1_000) / TURN_MS; turn++)
      for (const stream of turn % 2 === 0 ? streams : streams.toReversed()) await stream.takeTurn();
    for (const [place, stream] of streams.entries()) rates[place]?.push(stream.takeRate());
  }
  const [agent = [], docker = [], bare = []] = rates;
  const ratioTo = (other: readonly number[]): Summary | null =>
    summary(agent.map((rate, place) => round(rate / (other[place] ?? 1))));
  return {
    byAgentGbitPerSecond: summary(agent),
    byHandOnBareHostsGbitPerSecond: summary(bare),
    byHandGbitPerSecond: summary(docker),
    ratio: ratioTo(docker),
    ratioToBareHosts: ratioTo(bare),
  };
}

type Pair = readonly [from: Container, to: Container];

/**
 * One TCP stream that is paused between its turns, because a new stream would need more than a turn to reach its speed.
 */
class Stream {
  readonly #client: Program;
  #bits = 0;
  #ms = 0;

  private constructor(client: Program) {
    this.#client = client;
  }

  static async open([from, to]: Pair): Promise<Stream> {
    await serveIperf(to);
    const stream = new Stream(from.start(['iperf3', '--client', to.address, '--time', `${STREAM_SECONDS}`]));
    await eventually('the stream flows', () =>
      sentBytes(stream.#client.pid) > FLOWING_BYTES ? true : undefined,
    );
    stream.#client.kill('SIGSTOP');
    return stream;
  }

  async takeTurn(): Promise<void> {
    this.#client.kill('SIGCONT');
    await delay(WARM_UP_MS);
    const [bytes, startMs] = [sentBytes(this.#client.pid), performance.now()];
    await delay(TURN_MS);
    this.#bits += (sentBytes(this.#client.pid) - bytes) * 8;
    this.#ms += performance.now() - startMs;
    this.#client.kill('SIGSTOP');
  }

  /** The Gbit/s of the turns since the previous call. */
  takeRate(): number {
    const rate = round(this.#bits / this.#ms / 1e6);
    [this.#bits, this.#ms] = [0, 0];
    return rate;
  }
}

async function agentPair(lab: Lab, l2: L2, kind: PathKind): Promise<Pair> {
  const hosts = [
    await lab.host('a', { l2, address: '10.99.1.11/24' }),
    await lab.host('b', { l2, address: '10.99.1.12/24' }),
  ];
  const { agents } = await startCluster(hosts, [
    '--iface',
    'eth0',
    '--backend',
    kind === 'direct' ? 'host-gw' : 'vxlan',
  ]);
  const [from, to] = await Promise.all(agents.map((agent) => agent.container(lab)));
  if (from === undefined || to === undefined) throw new Error('two agents have two containers');
  for (const agent of agents) await runDocker(agent.host, agent.subnet);
  return [from, to];
}

async function handPair(
  lab: Lab,
  l2: L2,
  kind: PathKind,
  number: number,
  withDocker: boolean,
): Promise<Pair> {
  const mtu = kind === 'vxlan' ? 1450 : 1500;
  const made: Container[] = [];
  const hosts: [Host, number][] = [];
  for (const last of [number, number + 1]) {
    const host = await lab.host(`h${last}`, { l2, address: `10.99.1.${last}/24` });
    const subnet = 90 + last;
    hosts.push([host, subnet]);
    if (withDocker) await runDocker(host, `10.5.${subnet}.0/24`);
    await host.sysctl('net.ipv4.ip_forward', 1);
    const [address, gateway] = [`10.5.${subnet}.2/24`, `10.5.${subnet}.1/24`];
    made.push(await lab.container(`c${host.name}`, host, { address, gateway, mtu }));
  }
  const [[c, own], [d, peer]] = hosts as [[Host, number], [Host, number]];
  await route(kind, c, own, d, peer);
  await route(kind, d, peer, c, own);
  const [from, to] = made as [Container, Container];
  return [from, to];
}

/**
 * Gives a host Docker's rules, and the two that hand-made routes need and the agent has as well: packets of other
 * hosts' containers are accepted, and are not masqueraded.
 */
async function runDocker(host: Host, subnet: string): Promise<void> {
  const [rules] = DOCKER_RULES;
  if (rules === undefined) throw new Error('Docker has rules');
  await startDocker(host, 'nft', rules, { subnet, container: subnet.replace(/0\/.*/, '2') });
  const between = ['-s', '10.5.0.0/16', '-d', '10.5.0.0/16'];
  await host.run(['iptables-nft', '-t', 'nat', '-I', 'POSTROUTING', ...between, '-j', 'RETURN']);
  await host.run(['iptables-nft', '-A', 'DOCKER-USER', ...between, '-j', 'ACCEPT']);
  await host.run(['iptables-nft', '-D', 'DOCKER-USER', '-j', 'RETURN']);
}

/** Creates the route to a peer's subnet by hand, in the form that the agent gives it (src/dataplane/render.ts). */
async function route(kind: PathKind, host: Host, own: number, peer: Host, subnet: number): Promise<void> {
  if (kind === 'direct') {
    await host.ip(`route add 10.5.${subnet}.0/24 via ${peer.address} dev eth0 metric 6473`);
    return;
  }
  const mac = (number: number): string => `02:00:00:00:00:${number.toString(16)}`;
  await host.configure([
    `link add flannel.1 mtu 1450 address ${mac(own)} type vxlan id 1 dstport 8472 local ${host.address} nolearning`,
    `address add 10.5.${own}.0/32 dev flannel.1`,
    'link set flannel.1 up',
    `neighbour add 10.5.${subnet}.0 lladdr ${mac(subnet)} dev flannel.1 nud permanent`,
    `route add 10.5.${subnet}.0/24 via 10.5.${subnet}.0 dev flannel.1 onlink src 10.5.${own}.0 metric 6473`,
  ]);
  await host.run(['bridge', 'fdb', 'add', mac(subnet), 'dev', 'flannel.1', 'dst', peer.address]);
}

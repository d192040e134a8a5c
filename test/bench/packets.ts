/**
 * Compares what packets between containers cost with tsflannel, with flannel's rules and with routes made by hand, and
 * what an agent costs the host's own packets. packet-cost.ts has the method; iperf3 confirms its figure for a stream
 * with ordinary processes.
 */
import { Lab } from '../lab/lab.ts';
import { hasIperf, serveIperf } from './machine.ts';
import { measurePacketCost, type PacketCost, type Pair } from './packet-cost.ts';
import { type ClusterSettings, type HostSettings, PacketHosts, type PathKind } from './packet-hosts.ts';
import { inTurns, type Relative } from './statistics.ts';
import { markdownTable } from './table.ts';

const PATHS: readonly PathKind[] = ['direct', 'vxlan'];
/** The row that has only the hosts' own traffic, in a cluster with one named network and a service. */
const HOST_ROW = 'host';
const CLUSTERS: Readonly<Record<string, ClusterSettings>> = {
  ordinary: {},
  'fast-path': { fastPath: true },
  named: { named: true },
  'named-fast-path': { named: true, fastPath: true },
  'services-1': { named: true, services: 1 },
  'services-200': { named: true, services: 200 },
  [HOST_ROW]: { named: true, services: 1 },
};

export interface PacketsPlan {
  readonly paths: readonly PathKind[];
  readonly clusters: Readonly<Record<string, ClusterSettings>>;
  readonly hosts: HostSettings;
  readonly rounds: number;
  readonly iperfRounds: number;
}

/** The command line's options for this part. Lists are separated by commas. */
export interface PacketsOptions {
  readonly short?: boolean | undefined;
  readonly paths?: string | undefined;
  readonly rows?: string | undefined;
  readonly without?: string | undefined;
  /** The executable of another build, which is measured in the same turns. */
  readonly against?: string | undefined;
}

export interface PacketRow extends PacketCost {
  readonly path: PathKind;
  readonly setup: string;
  /** Milliseconds of CPU time for a gigabyte, in client and server together. */
  readonly iperf3?: Relative;
}

export function packetsPlan({ short, paths, rows, without, against }: PacketsOptions): PacketsPlan {
  const names = choose('--rows', rows ?? `ordinary,fast-path,${HOST_ROW}`, Object.keys(CLUSTERS));
  const omitted = without === undefined ? [] : choose('--without', without, ['docker', 'br_netfilter']);
  const clusters = Object.entries(CLUSTERS).filter(([name]) => names.includes(name));
  const others = clusters.flatMap(([name, settings]) =>
    against === undefined ? [] : [[`${name}, other build`, { ...settings, executable: against }] as const],
  );
  return {
    paths: paths === undefined ? PATHS : choose('--paths', paths, PATHS),
    clusters: Object.fromEntries([...clusters, ...others]),
    hosts: { docker: !omitted.includes('docker'), bridgeNetfilter: !omitted.includes('br_netfilter') },
    rounds: short ? 61 : 301,
    iperfRounds: short ? 0 : 5,
  };
}

export function choose<T extends string>(option: string, list: string, known: readonly T[]): readonly T[] {
  return list.split(',').map((word) => {
    const found = known.find((one) => one === word);
    if (found === undefined) throw new Error(`${option} takes ${known.join(', ')}; not "${word}"`);
    return found;
  });
}

export async function measurePackets(
  plan: PacketsPlan,
  progress: (text: string) => void,
): Promise<readonly PacketRow[]> {
  const rows: PacketRow[] = [];
  for (const path of plan.paths) rows.push(...(await measurePath(path, plan, progress)));
  return rows;
}

async function measurePath(
  path: PathKind,
  plan: PacketsPlan,
  progress: (text: string) => void,
): Promise<readonly PacketRow[]> {
  progress(`packets, ${path}`);
  await using lab = await Lab.createPlain();
  await using hosts = new PacketHosts(lab, path, plan.hosts);
  const [manual, flannel, plainHosts, clusters] = await Promise.all([
    hosts.manual(),
    hosts.flannel(),
    hosts.plainHosts(),
    Promise.all(Object.values(plan.clusters).map((settings) => hosts.cluster(settings))),
  ]);
  const ownTraffic = new Map([['host without an agent', plainHosts]]);
  const setups = new Map([
    ['manual', manual.containers],
    ['flannel', flannel.containers],
    ['host to host', manual.hosts],
  ]);
  for (const [index, name] of Object.keys(plan.clusters).entries()) {
    const cluster = clusters[index];
    if (cluster)
      ownTraffic.set(`host with ${name.replace(HOST_ROW, 'a named network and a service')}`, cluster.hosts);
    if (isHostRow(name)) continue;
    if (!cluster) progress(`${name} is left out: this kernel cannot run the fast path`);
    else if (cluster.named === undefined) setups.set(name, cluster.containers);
    else if (cluster.service !== undefined)
      setups
        .set(`${name}, container's address`, cluster.named)
        .set(`${name}, service address`, cluster.service);
    else setups.set(name, cluster.named).set(`shared network beside ${name}`, cluster.containers);
  }
  return [
    ...(Object.keys(plan.clusters).every(isHostRow) ? [] : await compare(path, setups, plan)),
    ...(await compare(path, ownTraffic, { ...plan, iperfRounds: 0 })),
  ];
}

function isHostRow(name: string): boolean {
  return name.startsWith(HOST_ROW);
}

/** A row for each setup, with speeds relative to the first. */
async function compare(
  path: PathKind,
  setups: ReadonlyMap<string, Pair>,
  plan: PacketsPlan,
): Promise<readonly PacketRow[]> {
  const [names, pairs] = [[...setups.keys()], [...setups.values()]];
  const costs = await measurePacketCost(pairs, plan.rounds);
  const streams = plan.iperfRounds > 0 && (await hasIperf()) ? await iperfCosts(pairs, plan.iperfRounds) : [];
  return costs.map((cost, index) => {
    const iperf3 = streams[index];
    return { path, setup: names[index] ?? '', ...cost, ...(iperf3 && { iperf3 }) };
  });
}

interface IperfReport {
  readonly end: {
    readonly sum_received: { readonly bytes: number; readonly seconds: number };
    readonly cpu_utilization_percent: { readonly host_total: number; readonly remote_total: number };
  };
}

async function iperfCosts(pairs: readonly Pair[], rounds: number): Promise<readonly Relative[]> {
  await Promise.all([...new Set(pairs.map(({ server }) => server))].map((server) => serveIperf(server)));
  return inTurns(pairs, rounds, async ({ client, server, via = server.address }) => {
    // On one core, so that the cost does not depend on where the scheduler puts the two processes.
    const options = ['--bytes', '300M', '--affinity', '0,0', '--json'];
    const { end }: IperfReport = JSON.parse(await client.run(['iperf3', '--client', via, ...options]));
    const { host_total, remote_total } = end.cpu_utilization_percent;
    const cpuMs = ((host_total + remote_total) / 100) * end.sum_received.seconds * 1_000;
    return cpuMs / (end.sum_received.bytes / 1e9);
  });
}

/**
 * The rows as a table in Markdown. Brackets give the speed relative to routes made by hand or, for the host's own
 * traffic, to a host without an agent.
 */
export function packetTable(rows: readonly PacketRow[]): string {
  const cell = (figure: Relative | undefined): string =>
    figure === undefined ? '' : `${figure.cost.toFixed(1)} (${figure.speed.toFixed(3)})`;
  return markdownTable(
    [
      'path',
      'setup',
      'round trip, µs',
      '60 kB of a stream, µs',
      'new connection, µs',
      'UDP round trip, µs',
      'iperf3, ms/GB',
    ],
    rows.map(({ path, setup, roundTrip, stream, connection, udp, iperf3 }) => [
      ...[path, setup],
      ...[roundTrip, stream, connection, udp, iperf3].map(cell),
    ]),
  );
}

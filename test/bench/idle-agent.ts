/**
 * Measures the cost of an idle agent, either in a cluster of three, or with a thousand peers that do not exist, so that
 * every probe is sent and none is answered. These peers are written into the lease cache that the agent starts from,
 * with an index above any in its log.
 */
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type { Lease } from '../../src/cluster/state/leases/lease.ts';
import { readLeaseCache, writeLeaseCache } from '../../src/cluster/state/leases/lease-cache.ts';
import { cidrOf } from '../../src/lib/net/cidr.ts';
import { ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { eventually } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { startVoters } from '../support/lab/cluster.ts';
import { type Host, Lab } from '../support/lab/lab.ts';
import { lease } from '../support/samples/leases.ts';
import { ownCpuMs } from './cpu-time.ts';
import { memoryMb } from './memory.ts';
import { round } from './statistics.ts';

export interface IdleAgent {
  readonly peers: number;
  readonly cpuPercent: number;
  readonly rssMb: number;
  /** The probes that the agent sent, and its answers to the probes of others, on all paths. */
  readonly probesPerSecond: number;
  readonly probeBytesPerSecond: number;
  /** All packets that left the interface, including control traffic and ARP. */
  readonly packetsPerSecond: number;
}

export async function measureIdleAgent(peers: number, settleMs: number, idleMs: number): Promise<IdleAgent> {
  await using lab = await Lab.createPlain();
  const l2 = await lab.l2('x');
  const agent = peers === 2 ? await inClusterOfThree() : await withNonMembers(peers);
  await countProbes(agent.host);
  await delay(settleMs);
  const before = await readCounters(agent);
  await delay(idleMs);
  const after = await readCounters(agent);
  const perSecond = (of: keyof Counters): number => round((after[of] - before[of]) / (idleMs / 1000));
  return {
    peers,
    cpuPercent: round(perSecond('cpuMs') / 10),
    rssMb: round(memoryMb(agent.program.pid, 'resident')),
    probesPerSecond: perSecond('probes'),
    probeBytesPerSecond: perSecond('probeBytes'),
    packetsPerSecond: perSecond('packets'),
  };

  async function inClusterOfThree(): Promise<Agent> {
    const hosts = [];
    for (const number of [1, 2, 3])
      hosts.push(await lab.host(`h${number}`, { l2, address: `10.99.250.${number}/16` }));
    const [first] = (await startVoters(hosts)).agents;
    if (first === undefined) throw new Error('three hosts');
    return first;
  }

  async function withNonMembers(count: number): Promise<Agent> {
    const lone = new Agent(await lab.host('h1', { l2, address: '10.99.250.1/16' }));
    await lone.init(['--iface', 'eth0', '--network', '10.128.0.0/9']);
    await lone.stop();
    const path = join(lone.dataDir, 'dataplane.json');
    const cache = await readLeaseCache(path);
    if (cache === undefined) throw new Error(`${path} is missing`);
    const nonMembers = Array.from({ length: count }, (_, place) => nonMember(place, cache.snapshot.own));
    const memberIps = nonMembers.map(({ attributes }) => attributes.publicIp).filter((ip) => ip !== null);
    const snapshot = {
      ...cache.snapshot,
      index: Number.MAX_SAFE_INTEGER,
      peers: nonMembers,
      memberIps: [...cache.snapshot.memberIps, ...memberIps],
    };
    await writeLeaseCache(path, { ...cache, snapshot });
    await lone.agent();
    await eventually('routes to all', async () => {
      const routes = await lone.host.ip('route show proto 139');
      return routes.split('\n').length > count ? true : undefined;
    });
    return lone;
  }
}

/** The lease of a host that does not exist, with a subnet and an address of its own. */
function nonMember(place: number, own: Lease | null): Lease {
  if (own === null) throw new Error('this host has a lease');
  const number = place + 1_000;
  const base = lease({ number: 1, address: '10.99.1.1' }, { Type: 'alloc' });
  return {
    ...base,
    subnet: cidrOf(ipAdd(toIp('10.200.0.0'), number * 256), 24),
    nodeId: `${number.toString(16).padStart(8, '0').repeat(4)}` as Lease['nodeId'],
    attributes: {
      ...own.attributes,
      publicIp: ipAdd(toIp('10.99.0.0'), number),
      interfaceIp: ipAdd(toIp('10.99.0.0'), number),
    },
  };
}

async function countProbes(host: Host): Promise<void> {
  const probes = 'icmp type { echo-request, echo-reply }';
  const chain = `type filter hook postrouting priority 300; ${probes} counter`;
  await host.run(['nft', `table inet bench { chain probes { ${chain}; }; }`]);
}

interface Counters {
  readonly cpuMs: number;
  readonly probes: number;
  readonly probeBytes: number;
  readonly packets: number;
}

async function readCounters({ program, host }: Agent): Promise<Counters> {
  const table = await host.run(['nft', 'list', 'table', 'inet', 'bench']);
  const [, probes, probeBytes] = /packets (\d+) bytes (\d+)/.exec(table) ?? [];
  const [link]: { stats64: { tx: { packets: number } } }[] = JSON.parse(
    await host.ip('-json -statistics link show eth0'),
  );
  return {
    cpuMs: ownCpuMs(program.pid),
    probes: Number(probes),
    probeBytes: Number(probeBytes),
    packets: link?.stats64.tx.packets ?? 0,
  };
}

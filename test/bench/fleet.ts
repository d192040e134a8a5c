/**
 * Measures a cluster of hundreds of hosts: three real agents as voters, one as a learner, and further learners of which
 * a hundred share a process (learners.ts). These join a hundred at a time, and the leader is killed in the middle of
 * the first hundred.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { type Ip, ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { Agent } from '../lab/agent.ts';
import { type Cluster, leaderOf, startVoters } from '../lab/cluster.ts';
import type { Program } from '../lab/command.ts';
import { eventually } from '../lab/eventually.ts';
import { type Host, INSTALLED_TOOLS, Lab } from '../lab/lab.ts';
import { committedAt, DEBUG, PATIENT } from './agents.ts';
import type { AllKnow } from './learners.ts';
import { processUsage, sentBytes } from './machine.ts';
import { round, type Summary, summary } from './statistics.ts';

const VOTERS = 3;
const STORM = 100;
const CROWD_MAC = '02:00:00:00:00:01';
const STORM_MS_MAX = 900_000;
const IDLE_MS = 10_000;

/** The figures of the cluster at one size. */
export interface Fleet {
  readonly hosts: number;
  /** The time from the start of the last batch of joins until all learners know of all leases. */
  readonly stormMs: number;
  /** The time from the commit of a lease on the leader until the last learner knows of it. */
  readonly leaseEverywhereMs: Summary | null;
  /** The same time for fleet-floor.ts, the smallest program that sends an entry to as many addresses. */
  readonly leaseFloorMs: number;
  /** The time from the start of a voter that was killed until it is ready. It connects to all hosts meanwhile. */
  readonly voterRestartMs: number;
  readonly idle: Readonly<Record<'leader' | 'voter' | 'learner', Cost>>;
}

/** The cost of a real agent while nothing happens. Its probes to the hosts of learners.ts get no answer. */
interface Cost {
  readonly cpuPercent: number;
  readonly rssMb: number;
  readonly sentBytesPerSecond: number;
}

export interface FleetPlan {
  /** The numbers of hosts at which the growing cluster is measured. */
  readonly sizes: readonly number[];
  /**
   * How often a further host joins at each size. The first joins compete with the aftermath of the last hundred, and one or
   * two may fall into a snapshot of all learners.
   */
  readonly joins: number;
}

export const WHOLE_FLEET: FleetPlan = { sizes: [100, 200, 500], joins: 9 };
export const SHORT_FLEET: FleetPlan = { sizes: [50], joins: 3 };

export async function measureFleet(
  { sizes, joins }: FleetPlan,
  progress: (text: string) => void,
): Promise<readonly Fleet[]> {
  await using lab = await Lab.create(INSTALLED_TOOLS);
  const { voters, further, crowd } = await makeHosts(lab, Math.max(...sizes));
  const cluster = await startVoters(voters, ['--network', '10.128.0.0/9'], DEBUG);
  const learner = new Agent(further);
  const programs: Program[] = [];
  const figures: Fleet[] = [];
  let hosts = VOTERS;
  for (const size of sizes) {
    let stormMs = 0;
    while (hosts < size) {
      const count = Math.min(size - hosts, STORM - (hosts % STORM));
      const start = Date.now();
      programs.push(startLearners(crowd, cluster, hosts, count));
      if (hosts === VOTERS) await replaceLeader(cluster, count / 2);
      hosts += count;
      stormMs = (await allKnow(programs, hosts, start)) - start;
      progress(`${hosts} hosts, the last ${count} after ${stormMs} ms`);
    }
    const latencies: number[] = [];
    for (let turn = 0; turn < joins; turn++) {
      if (turn > 0) await learner.json(['leave', '--yes', ...PATIENT]);
      latencies.push(await measureLease(cluster, learner, programs, hosts + 1));
    }
    figures.push({
      hosts,
      stormMs,
      leaseEverywhereMs: summary(latencies),
      idle: await measureIdle(cluster, learner),
      leaseFloorMs: await measureFloor(further, crowd, hosts),
      voterRestartMs: await measureRestart(cluster),
    });
    progress(JSON.stringify(figures.at(-1)));
    await learner.json(['leave', '--yes', ...PATIENT]);
  }
  return figures;
}

/** Creates the hosts of the real agents, and the one that has the addresses of all other learners. */
async function makeHosts(lab: Lab, size: number): Promise<{ voters: Host[]; further: Host; crowd: Host }> {
  const l2 = await lab.l2('x');
  const addresses = Array.from({ length: size }, (_, place) => addressOf(place));
  const crowd = await lab.host('crowd', { l2, address: '10.99.3.1/16' });
  await crowd.configure([
    `link set eth0 address ${CROWD_MAC}`,
    ...addresses.map((address) => `address add ${address}/16 dev eth0`),
  ]);
  const make = async (number: number): Promise<Host> => {
    const host = await lab.host(`h${number}`, { l2, address: `10.99.1.${number}/16` });
    // All namespaces share the kernel's limit of 1,024 neighbours, and permanent ones do not count.
    await host.configure(addresses.map((address) => `neighbour add ${address} lladdr ${CROWD_MAC} dev eth0`));
    return host;
  };
  return { voters: [await make(1), await make(2), await make(3)], further: await make(4), crowd };
}

function addressOf(place: number): Ip {
  return ipAdd(toIp('10.99.4.1'), place);
}

function startLearners(crowd: Host, { token, agents }: Cluster, firstPlace: number, count: number): Program {
  const script = fileURLToPath(new URL('./learners.js', import.meta.url));
  const voters = agents.map(({ host }) => host.address).join();
  return crowd.start([process.execPath, script, token, voters, addressOf(firstPlace), `${count}`]);
}

/** Kills the leader once it has admitted `admitted` hosts, and starts its agent again when another voter leads. */
async function replaceLeader({ agents }: Cluster, admitted: number): Promise<void> {
  const leader = await leaderOf(agents);
  await eventually(
    `${admitted} joins`,
    () => leader.program.stderr.split('command: joined').length > admitted || undefined,
  );
  await leader.kill();
  await leaderOf(agents.filter((agent) => agent !== leader));
  await leader.agent([], DEBUG);
}

/** Joins a host, and resolves with the time from the commit of its lease until all learners know of it. */
async function measureLease(
  { token, agents }: Cluster,
  joiner: Agent,
  programs: readonly Program[],
  leases: number,
): Promise<number> {
  const start = Date.now();
  await joiner.join(
    token,
    agents.map(({ host }) => host.address),
    PATIENT,
  );
  const known = await allKnow(programs, leases, start);
  const [committed] = agents.flatMap(({ program }) => committedAt(program, start) ?? []);
  if (committed === undefined) throw new Error('no voter has logged the lease');
  return known - committed;
}

async function measureFloor(sender: Host, crowd: Host, hosts: number): Promise<number> {
  const floor = [process.execPath, fileURLToPath(new URL('./fleet-floor.js', import.meta.url))];
  const addresses = Array.from({ length: hosts }, (_, place) => addressOf(place));
  const receivers = Array.from({ length: Math.ceil(hosts / STORM) }, (_, part) =>
    crowd.start([...floor, 'receive', ...addresses.slice(part * STORM, (part + 1) * STORM)]),
  );
  const printed = (line: number, what: string): Promise<string[]> =>
    Promise.all(receivers.map((one) => one.until(() => one.stdout.split('\n')[line] || undefined, what)));
  await printed(0, 'the receivers listened');
  const sentAtMs = Number(await sender.run([...floor, 'send', ...addresses]));
  const receivedAtMs = (await printed(1, 'all addresses got the entry')).map(Number);
  await Promise.all(receivers.map((one) => one.stop()));
  return Math.max(...receivedAtMs) - sentAtMs;
}

async function measureIdle({ agents }: Cluster, further: Agent): Promise<Fleet['idle']> {
  await delay(IDLE_MS); // the last join has to be over everywhere
  const leading = await leaderOf(agents);
  const [following = leading] = agents.filter((agent) => agent !== leading);
  const [leader, voter, learner] = await Promise.all([
    measureCost(leading),
    measureCost(following),
    measureCost(further),
  ]);
  return { leader, voter, learner };
}

async function measureRestart({ agents }: Cluster): Promise<number> {
  const leading = await leaderOf(agents);
  const [voter = leading] = agents.filter((agent) => agent !== leading);
  await voter.kill();
  const start = Date.now();
  await voter.agent([], DEBUG);
  return Date.now() - start;
}

async function measureCost({ program: { pid } }: Agent): Promise<Cost> {
  const [before, sent] = [processUsage(pid), sentBytes(pid)];
  await delay(IDLE_MS);
  const after = processUsage(pid);
  return {
    cpuPercent: round(((after.cpuMs - before.cpuMs) / IDLE_MS) * 100),
    rssMb: round(after.rssBytes / 1e6),
    sentBytesPerSecond: Math.round(((sentBytes(pid) - sent) / IDLE_MS) * 1000),
  };
}

/** Waits until all learners know of this number of leases, and returns the wall-clock time at which the last one did. */
async function allKnow(programs: readonly Program[], leases: number, notBefore: number): Promise<number> {
  const printedAt = ({ stdout }: Program): number | undefined =>
    stdout
      .split('\n')
      .slice(0, -1)
      .map((line): AllKnow => JSON.parse(line))
      .find((line) => line.leases === leases && line.atMs >= notBefore)?.atMs;
  const what = `all learners knew of ${leases} leases`;
  return Math.max(
    ...(await Promise.all(programs.map((one) => one.until(() => printedAt(one), what, STORM_MS_MAX)))),
  );
}

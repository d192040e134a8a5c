/**
 * Hundreds of hosts: three real agents that vote, and learners that share one process (learners.ts). How long all of them
 * take to join, how soon a lease that a further host takes is known everywhere, and what the cluster costs its leader.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { Agent } from '../lab/agent.ts';
import { type Cluster, leaderOf, startVoters } from '../lab/cluster.ts';
import type { Program } from '../lab/command.ts';
import { Lab } from '../lab/lab.ts';
import { committedAt, DEBUG } from './agents.ts';
import type { AllKnow } from './learners.ts';
import { processUsage } from './machine.ts';
import { round, type Summary, summary } from './statistics.ts';

const VOTERS = 3;
const FIRST_LEARNER = '10.99.4.1';
const ALL_MS = 900_000;
const IDLE_MS = 10_000;

export interface Fleet {
  readonly hosts: number;
  /** From the first learner's `join` until all of them know of all leases. */
  readonly allJoinedMs: number;
  /** From the commit on the leader until the last learner knows of the lease. */
  readonly leaseEverywhereMs: Summary | null;
  /** The cost of the leader's agent while nothing happens. */
  readonly leaderCpuPercent: number;
  readonly leaderRssMb: number;
}

/** How many hosts, and how often a further one joins and leaves. */
export interface FleetPlan {
  readonly hosts: number;
  readonly joins: number;
}

export const WHOLE_FLEET: FleetPlan = { hosts: 500, joins: 7 };
export const SHORT_FLEET: FleetPlan = { hosts: 50, joins: 3 };

export async function measureFleet(
  { hosts, joins }: FleetPlan,
  progress: (text: string) => void,
): Promise<Fleet> {
  progress(`a fleet of ${hosts} hosts`);
  await using lab = await Lab.create();
  const l2 = await lab.l2('x');
  const made = [];
  for (let number = 1; number <= VOTERS + 1; number++)
    made.push(await lab.host(`h${number}`, { l2, address: `10.99.1.${number}/16` }));
  const last = made.pop();
  if (last === undefined) throw new Error('one host joins');
  const cluster = await startVoters(made, ['--network', '10.128.0.0/9'], DEBUG);
  const leader = await leaderOf(cluster.agents);
  const learners = hosts - VOTERS;
  const crowd = await lab.host('crowd', { l2, address: '10.99.3.1/16' });
  await crowd.configure(Array.from({ length: learners }, (_, place) => addressOf(place)));
  const start = Date.now();
  const script = fileURLToPath(new URL('./learners.js', import.meta.url));
  const program = crowd.start([
    ...[process.execPath, script, cluster.token, leader.host.address, FIRST_LEARNER, `${learners}`],
  ]);
  const allJoinedMs = (await allKnow(program, hosts, start)) - start;
  progress('a further host joins and leaves');
  const latencies = await measureLeases(cluster, new Agent(last), program, hosts + 1, joins);
  const before = processUsage(leader.program.pid);
  await delay(IDLE_MS);
  const after = processUsage(leader.program.pid);
  return {
    hosts,
    allJoinedMs,
    leaseEverywhereMs: summary(latencies),
    leaderCpuPercent: round(((after.cpuMs - before.cpuMs) / IDLE_MS) * 100),
    leaderRssMb: round(after.rssBytes / 1e6),
  };
}

function addressOf(place: number): string {
  return `address add 10.99.${4 + Math.floor((place + 1) / 256)}.${(place + 1) % 256}/16 dev eth0`;
}

/** A host joins and leaves, again and again. */
async function measureLeases(
  cluster: Cluster,
  joiner: Agent,
  program: Program,
  leases: number,
  rounds: number,
): Promise<readonly number[]> {
  const latencies: number[] = [];
  for (let turn = 0; turn < rounds; turn++) {
    const leader = await leaderOf(cluster.agents);
    const start = Date.now();
    await joiner.join(cluster.token, [leader.host.address]);
    const known = await allKnow(program, leases, start);
    const committed = committedAt(leader.program, start);
    if (committed !== undefined) latencies.push(known - committed);
    await joiner.json(['leave', '--yes']);
  }
  return latencies;
}

/** When all learners knew of so many leases. */
function allKnow(program: Program, leases: number, notBefore: number): Promise<number> {
  return program.until(
    () => {
      const lines = program.stdout.split('\n').slice(0, -1);
      const told = lines.map((line): AllKnow => JSON.parse(line));
      return told.find((one) => one.leases === leases && one.atMs >= notBefore)?.atMs;
    },
    `all learners knew of ${leases} leases`,
    ALL_MS,
  );
}

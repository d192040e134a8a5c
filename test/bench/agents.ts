/**
 * Measures the time that a join takes and the memory and CPU of an agent, from outside, on real agents in the lab:
 * three voters on one LAN, and a fourth host that joins and leaves.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Program } from '../support/command.ts';
import { Agent } from '../support/lab/agent.ts';
import { type Cluster, fourHosts, leaderOf, startVoters } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { ownCpuMs } from './cpu-time.ts';
import { memoryMb } from './memory.ts';
import { round, type Summary, summary } from './statistics.ts';

const ROUNDS = 5;
/** The rounds of a failover, whose election timeouts are random. */
const FAILOVERS = 9;
export const SETTLE_MS = 30_000;
const IDLE_MS = 20_000;
/** The options for a long timeout. When many agents share two cores, a slow join is to be measured and must not fail. */
export const PATIENT: readonly string[] = ['--timeout', '60s'];
/** The environment that makes agents log each applied command, which `measureJoins` needs. */
export const DEBUG = { env: { TSFLANNEL_LOG_LEVEL: 'debug', TSFLANNEL_LOG_FORMAT: 'json' } };
/** The command that starts floor.ts. */
export const FLOOR: readonly string[] = [process.execPath, `${import.meta.dirname}/floor.js`];

export interface AgentFigures {
  /** The time from the start of `join` until its agent is ready. */
  readonly joinMs: Summary | null;
  /** The time from the start of `join` until the last host has the new route in its kernel. */
  readonly joinToRoutedMs: Summary | null;
  /** The time from the commit of the lease on the leader until the last host has the route in its kernel. */
  readonly leaseToRouteMs: Summary | null;
  /** The resident memory of the three voters' agents after they have been idle for 50 s. */
  readonly rssMb: Summary | null;
  readonly privateMb: Summary | null;
  readonly idleCpuPercent: Summary | null;
  /** The memory and the idle CPU of floor.ts, for comparison. */
  readonly floor: Cost;
  /**
   * The time from killing the leader, when a `join` starts too, until both other voters have the route to the new host.
   */
  readonly failoverToRoutedMs: Summary | null;
}

export async function measureAgents(progress: (text: string) => void): Promise<AgentFigures> {
  await using lab = await Lab.createPlain();
  const { a, b, c, d } = await fourHosts(lab);
  progress('three voters');
  const cluster = await startVoters([a, b, c], [], DEBUG);
  progress('join');
  const joins = await measureJoins(cluster, new Agent(d), ROUNDS);
  progress(`RSS and idle CPU, ${(SETTLE_MS + IDLE_MS) / 1000} s`);
  const smallest = d.start([...FLOOR, d.directory, 'idle'], { env: new Agent(d).env });
  const [cost, floor] = await Promise.all([
    measureCost(cluster.agents.map(({ program }) => program)),
    measureCost([smallest]),
  ]);
  progress('join without a leader');
  return { ...joins, ...cost, floor, failoverToRoutedMs: await measureFailover(cluster, new Agent(d)) };
}

async function measureFailover({ agents, token }: Cluster, joiner: Agent): Promise<Summary | null> {
  const samples: number[] = [];
  while (samples.length < FAILOVERS) {
    const leader = await leaderOf(agents);
    const others = agents.filter((agent) => agent !== leader);
    const monitors = others.map(monitorRoutes);
    const killed = Date.now();
    await leader.kill();
    await joiner.join(
      token,
      others.map(({ host }) => host.address),
      PATIENT,
    );
    const routeTimes = await Promise.all(
      monitors.map((monitor) => routeTime(monitor, joiner.subnet, killed)),
    );
    samples.push(Math.max(...routeTimes) - killed);
    await leader.agent();
    await joiner.json(['leave', '--yes']);
  }
  return summary(samples);
}

function monitorRoutes({ host }: Agent): Program {
  return host.start(['ip', '-tshort', '-oneline', 'monitor', 'route']);
}

export async function timed(what: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await what();
  return performance.now() - start;
}

export type Joins = Pick<AgentFigures, 'joinMs' | 'joinToRoutedMs' | 'leaseToRouteMs'>;

/** Measures `rounds` joins of a host that is in no cluster. The host leaves after each one. */
export async function measureJoins(cluster: Cluster, joiner: Agent, rounds: number): Promise<Joins> {
  const [first] = cluster.agents;
  if (first === undefined) throw new Error('the cluster has hosts');
  const joins: number[] = [];
  const routed: number[] = [];
  const latencies: number[] = [];
  const monitors = cluster.agents.map(monitorRoutes);
  for (let round = 0; round < rounds; round++) {
    const leader = await leaderOf(cluster.agents);
    const started = Date.now();
    joins.push(await timed(() => joiner.join(cluster.token, [first.host.address], PATIENT)));
    const routeTimes = await Promise.all(
      monitors.map((monitor) => routeTime(monitor, joiner.subnet, started)),
    );
    routed.push(Math.max(...routeTimes) - started);
    const committed = committedAt(leader.program, started);
    if (committed !== undefined) latencies.push(Math.max(...routeTimes) - committed);
    await joiner.json(['leave', '--yes']);
  }
  await Promise.all(monitors.map((monitor) => monitor.stop()));
  return { joinMs: summary(joins), joinToRoutedMs: summary(routed), leaseToRouteMs: summary(latencies) };
}

/** The time at which the kernel reported the route, in milliseconds of the wall clock, which the agent's log uses too. */
function routeTime(monitor: Program, subnet: string, notBefore: number): Promise<number> {
  return monitor.until(() => {
    const times = monitor.stdout
      .split('\n')
      .filter((line) => line.includes(`] ${subnet} `))
      .map((line) => wallClock(/\[([^\]]+)\]/.exec(line)?.[1]));
    return times.find((time) => time >= notBefore);
  }, `a route to ${subnet}`);
}

/** The time at which the leader applied the command that granted a lease, according to its log. */
function committedAt(leader: Program, notBefore: number): number | undefined {
  for (const line of leader.stderr.split('\n').filter((text) => text.includes('"command-applied"'))) {
    const { time, text }: { time: string; text: string } = JSON.parse(line);
    const at = Date.parse(time);
    if (text.includes('acquired') && at >= notBefore) return at;
  }
  return undefined;
}

/** Parses a time stamp of `ip`: local time with microseconds and no zone. Date reads such a text as local time too. */
function wallClock(stamp: string | undefined): number {
  const [, seconds = '', fraction = '0'] = /^(.*)\.(\d+)$/.exec(stamp ?? '') ?? [];
  return Date.parse(seconds) + Number(`0.${fraction}`) * 1000;
}

type Cost = Readonly<Record<'rssMb' | 'privateMb' | 'idleCpuPercent', Summary | null>>;

async function measureCost(programs: readonly Program[]): Promise<Cost> {
  await delay(SETTLE_MS);
  const pids = programs.map(({ pid }) => pid);
  const before = pids.map(ownCpuMs);
  await delay(IDLE_MS);
  return {
    rssMb: summary(pids.map((pid) => memoryMb(pid, 'resident'))),
    privateMb: summary(pids.map((pid) => memoryMb(pid, 'private'))),
    idleCpuPercent: summary(
      pids.map((pid, i) => round(((ownCpuMs(pid) - (before[i] ?? 0)) / IDLE_MS) * 100)),
    ),
  };
}

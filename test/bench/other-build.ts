/**
 * Compares the starts and the idle cost of this build with those of another. Each build has a lab of its own with three
 * voters and a fourth host. Starts take turns, and both clusters idle at the same time.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { Agent, executable } from '../support/lab/agent.ts';
import { fourHosts, leaderOf, routed, voters } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { SETTLE_MS, timed } from './agents.ts';
import { processMicroseconds } from './cpu-time.ts';
import { memoryMb } from './memory.ts';
import { inTurns, ratio, round, sum } from './statistics.ts';
import { markdownTable } from './table.ts';

const ROUNDS = 11;
/** Long enough that one garbage collection does not decide the result. */
const IDLE_MS = 120_000;

export interface Comparison {
  readonly what: string;
  readonly thisBuild: number;
  readonly otherBuild: number;
  /** This build's cost divided by the other's. For starts it is the median of the rounds' ratios. */
  readonly ratio: number;
}

export interface ComparisonPlan {
  /** The executable of the other build. */
  readonly against: string;
  readonly starts: boolean;
  readonly idle: boolean;
  readonly short: boolean;
}

interface Build {
  readonly agents: readonly [Agent, Agent, Agent];
  readonly token: string;
  /** The agent of the fourth host, which is in no cluster between starts. */
  readonly further: Agent;
}

/** Each makes one start, and resolves to the milliseconds from exec until the agent was ready. */
const STARTS: Readonly<Record<string, (build: Build) => Promise<number>>> = {
  'first host': async ({ further }) => {
    const ms = await timed(() => further.init());
    await further.json(['down', '--purge', '--yes']);
    await further.program.exited;
    return ms;
  },
  'further host': async ({ further, token, agents }) => {
    const ms = await timed(() => further.join(token, [agents[0].host.address]));
    await further.json(['leave', '--yes']);
    await further.program.exited;
    return ms;
  },
  restart: async ({ agents }) => {
    // Killing the leader would add an election to some rounds.
    const follower = (await leaderOf(agents)) === agents[1] ? agents[2] : agents[1];
    await follower.kill();
    const ms = await timed(() => follower.agent());
    await routed(agents);
    return ms;
  },
};

export async function compareBuilds(
  plan: ComparisonPlan,
  progress: (text: string) => void,
): Promise<readonly Comparison[]> {
  progress('three voters of each build');
  await using ownLab = await Lab.createPlain();
  await using otherLab = await Lab.createPlain();
  const builds = await Promise.all([startBuild(ownLab, executable()), startBuild(otherLab, plan.against)]);
  const comparisons: Comparison[] = [];
  if (plan.idle) {
    const idleMs = plan.short ? IDLE_MS / 4 : IDLE_MS;
    progress(`idle agents, ${(SETTLE_MS + idleMs) / 1000} s`);
    comparisons.push(...(await compareIdle(builds, idleMs)));
  }
  for (const [name, start] of plan.starts ? Object.entries(STARTS) : []) {
    progress(`starts: ${name}`);
    const [own, other] = await inTurns(builds, plan.short ? 3 : ROUNDS, start);
    if (own && other)
      comparisons.push({
        what: `${name}, ms`,
        thisBuild: own.cost,
        otherBuild: other.cost,
        ratio: other.speed,
      });
  }
  return comparisons;
}

async function startBuild(lab: Lab, file: string): Promise<Build> {
  const { a, b, c, d } = await fourHosts(lab);
  const agents = [new Agent(a, file), new Agent(b, file), new Agent(c, file)] as const;
  // The first command of a build fills its compile cache.
  const further = new Agent(d, file);
  await further.init();
  await further.json(['down', '--purge', '--yes']);
  const { token } = await agents[0].init(['--peers', [a.address, b.address, c.address].join(',')]);
  for (const agent of agents.slice(1)) await agent.join(token, [a.address]);
  await routed(agents);
  await voters(agents, agents.length);
  return { agents, token, further };
}

/** The figures are means of the three voters, so that it does not matter which of them leads. */
async function compareIdle(builds: readonly Build[], idleMs: number): Promise<readonly Comparison[]> {
  const means = (read: (pid: number) => number): readonly number[] =>
    builds.map(({ agents }) => sum(agents.map(({ program }) => read(program.pid))) / agents.length);
  const compare = (what: string, [own = 0, other = 0]: readonly number[]): Comparison => ({
    what,
    thisBuild: round(own),
    otherBuild: round(other),
    ratio: ratio(own, other),
  });
  await delay(SETTLE_MS);
  const before = means(processMicroseconds);
  await delay(idleMs);
  const cpuPercent = means(processMicroseconds).map(
    (after, index) => (after - (before[index] ?? 0)) / (idleMs * 10),
  );
  const memory = (['resident', 'private'] as const).map((kind) => {
    const megabytes = means((pid) => memoryMb(pid, kind));
    return compare(`idle agent, ${kind} MB`, megabytes);
  });
  return [...memory, compare('idle agent, % of a core', cpuPercent)];
}

export function comparisonTable(comparisons: readonly Comparison[]): string {
  return markdownTable(
    ['what', 'this build', 'other build', 'ratio'],
    comparisons.map((row) => [row.what, row.thisBuild, row.otherBuild, row.ratio].map(String)),
  );
}

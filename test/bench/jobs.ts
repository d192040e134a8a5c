/**
 * Measures what one short job on a named network costs: the agent of its host, the agent of another host, and
 * Docker itself. Each figure is CPU time beyond idling, and includes the programs that they start.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { SERVICE_LABEL } from '../../src/config/domain.ts';
import { executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { cgroupOf } from '../support/lab/leftovers.ts';
import { usageSoFar } from './agent-usage.ts';
import { cgroupRoot } from './packet-cgroup.ts';
import { readTree } from './process-work.ts';
import { type ShopHost, type ShopHosts, startShopHosts } from './shop-hosts.ts';
import { median, round } from './statistics.ts';
import { markdownTable } from './table.ts';

/** Longer than the agent waits before it looks for foreign drops, so that each job pays for that search. */
const JOB_EVERY_MS = 6_000;
/**
 * An agent's periodic checks run every 30 or 60 seconds, and cost as much as a job. A shorter sample would have
 * them or not by chance, so both the idle and the busy sample last a whole period.
 */
const SAMPLE_MS = 60_000;
const JOBS_PER_SAMPLE = SAMPLE_MS / JOB_EVERY_MS;
const WARM_UP_JOBS = 18;
const JOB = ['run', '--rm', '--network', 'shop', 'busybox', 'sleep', '1'];

export interface JobsOptions {
  readonly short?: boolean | undefined;
  /** The numbers of containers that stay on the job's host, such as `3,40`. */
  readonly containers?: string | undefined;
  /** The executable of another build, which takes turns with this one. */
  readonly against?: string | undefined;
}

/** Milliseconds of CPU time for one job. */
interface JobCost {
  readonly ownAgentMs: number;
  readonly otherAgentMs: number;
  readonly dockerMs: number;
}

export interface JobsRow extends JobCost {
  readonly setup: string;
  readonly containers: number;
}

export async function measureJobs(
  { short, containers = '3,40', against }: JobsOptions,
  progress: (text: string) => void,
): Promise<readonly JobsRow[]> {
  await using lab = await Lab.createPlain();
  const setups = new Map([['this build', await startShopHosts(lab, 't', executable())]]);
  if (against !== undefined) setups.set('other build', await startShopHosts(lab, 'o', against));
  for (const [host] of setups.values()) countDocker(host);

  const rows: JobsRow[] = [];
  let running = 0;
  for (const count of containers.split(',').map(Number)) {
    progress(`jobs beside ${count} containers`);
    for (const [host] of setups.values()) await prepare(host, running, count);
    running = count;

    const rounds: (readonly JobCost[])[] = [];
    while (rounds.length < (short === true ? 1 : 3)) rounds.push(await measureRound([...setups.values()]));
    for (const [at, setup] of [...setups.keys()].entries()) {
      const of = (key: keyof JobCost): number =>
        round(median(rounds.map((costs) => costs[at]?.[key] ?? Number.NaN)));
      const costs = {
        ownAgentMs: of('ownAgentMs'),
        otherAgentMs: of('otherAgentMs'),
        dockerMs: of('dockerMs'),
      };
      rows.push({ setup, containers: count, ...costs });
    }
  }
  return rows;
}

/** Adds replicas up to `count`, and runs jobs until V8 has compiled what they need. */
async function prepare({ engine }: ShopHost, running: number, count: number): Promise<void> {
  for (let number = running; number < count; number++)
    await engine.runContainer(`api-${number}`, ['--network', 'shop', `--label=${SERVICE_LABEL}=backend`]);
  for (let done = 0; done < WARM_UP_JOBS; done++) await engine.docker(JOB);
  await delay(JOB_EVERY_MS);
}

/** Samples all setups at once. Their jobs alternate, so that both meet the same machine without competing for it. */
function measureRound(setups: readonly ShopHosts[]): Promise<readonly JobCost[]> {
  return Promise.all(
    setups.map(async (hosts, at) => {
      await delay((at * JOB_EVERY_MS) / setups.length);
      return measureJob(hosts);
    }),
  );
}

async function measureJob([own, other]: ShopHosts): Promise<JobCost> {
  const read = (): readonly number[] => [
    usageSoFar(own.agent.program.pid).cpuMs,
    usageSoFar(other.agent.program.pid).cpuMs,
    dockerCpuMs(own),
  ];
  const cpuMsDuring = async (work: () => Promise<unknown>): Promise<readonly number[]> => {
    const before = read();
    await work();
    return read().map((after, at) => after - (before[at] ?? 0));
  };

  const idle = await cpuMsDuring(() => delay(SAMPLE_MS));
  const busy = await cpuMsDuring(async () => {
    for (let done = 0; done < JOBS_PER_SAMPLE; done++)
      await Promise.all([own.engine.docker(JOB), delay(JOB_EVERY_MS)]);
  });
  const [ownAgentMs = 0, otherAgentMs = 0, dockerMs = 0] = busy.map(
    (cpuMs, at) => (cpuMs - (idle[at] ?? 0)) / JOBS_PER_SAMPLE,
  );
  return { ownAgentMs, otherAgentMs, dockerMs };
}

/** Moves dockerd and containerd into a cgroup, which also counts the shims that detach from them. */
function countDocker(host: ShopHost): void {
  mkdirSync(dockerCgroup(host), { recursive: true });
  readTree(host.engine.pid, (pid) => writeFileSync(join(dockerCgroup(host), 'cgroup.procs'), `${pid}`));
}

function dockerCpuMs(host: ShopHost): number {
  const stat = readFileSync(join(dockerCgroup(host), 'cpu.stat'), 'utf8');
  return Number(/^usage_usec (\d+)/.exec(stat)?.[1]) / 1_000;
}

function dockerCgroup({ agent }: ShopHost): string {
  return join(cgroupRoot(), cgroupOf(agent.host.directory), 'dockerd');
}

export function jobsTable(rows: readonly JobsRow[]): string {
  return markdownTable(
    ['one job', 'containers', 'its agent, CPU ms', 'another agent', 'Docker'],
    rows.map((row) =>
      [row.setup, row.containers, row.ownAgentMs, row.otherAgentMs, row.dockerMs].map(String),
    ),
  );
}

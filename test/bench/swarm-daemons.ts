/** Measures what the daemons of swarm-hosts.ts cost, in turns: a lookup, a container's start, and memory. */
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { run } from '../support/command.ts';
import { processMicroseconds } from './cpu-time.ts';
import { type MemoryKind, memoryMb } from './memory.ts';
import { round, sum, summary, turnOrder } from './statistics.ts';
import { type DockerSetup, NETWORK } from './swarm-hosts.ts';

const DNS_CLIENT = fileURLToPath(new URL('../support/dns-client.js', import.meta.url));
const DOCKER_DNS = '127.0.0.11';
const LOOKUPS_PER_TURN = 500;

/** Medians. The daemons are dockerd and the agent of the client's host, which is Swarm's manager. */
export interface DaemonRow {
  readonly setup: string;
  /** The time to resolve the name of a container on the other host. */
  readonly lookupMs: number;
  readonly lookupCpuMs: number;
  /** The time from `docker run` until a container on the other host gets a reply by name. */
  readonly startMs: number;
  /** The memory before the lookups. */
  readonly residentMb: number;
  readonly privateMb: number;
}

type Sample = Pick<DaemonRow, 'lookupMs' | 'lookupCpuMs' | 'startMs'>;

export async function measureDaemons(
  setups: readonly DockerSetup[],
  rounds: number,
): Promise<readonly DaemonRow[]> {
  const series = setups.map((setup) => ({
    setup,
    memory: { residentMb: daemonsMb(setup, 'resident'), privateMb: daemonsMb(setup, 'private') },
    samples: [] as Sample[],
  }));
  for (const { setup, samples } of turnOrder(series, rounds))
    samples.push({ ...(await lookUp(setup)), startMs: await start(setup, `new${samples.length}`) });
  return series.map(({ setup, memory, samples }) => {
    const of = (figure: keyof Sample): number => median(samples.map((sample) => sample[figure]));
    return {
      setup: setup.name,
      lookupMs: of('lookupMs'),
      lookupCpuMs: of('lookupCpuMs'),
      startMs: of('startMs'),
      ...memory,
    };
  });
}

async function lookUp(setup: DockerSetup): Promise<Omit<Sample, 'startMs'>> {
  const cpuMs = (): number => sum(daemonsOf(setup).map(processMicroseconds)) / 1_000;
  const before = cpuMs();
  const output = await inClient(setup, [
    process.execPath,
    DNS_CLIENT,
    DOCKER_DNS,
    'server',
    `${LOOKUPS_PER_TURN}`,
    '0',
  ]);
  const lookupCpuMs = (cpuMs() - before) / LOOKUPS_PER_TURN;
  const { answers, times }: { answers: string[]; times: number[] } = JSON.parse(
    output.slice(output.indexOf('{')),
  );
  const wrong = answers.find((answer) => answer !== setup.containers.server.address);
  if (wrong !== undefined) throw new Error(`${setup.name} resolved "server" to ${wrong}`);
  return { lookupMs: median(times), lookupCpuMs };
}

async function start(setup: DockerSetup, name: string): Promise<number> {
  const startMs = performance.now();
  await setup.b.engine.runContainer(name, ['--network', NETWORK]);
  await inClient(setup, [
    '--mount',
    '/bin/sh',
    '-c',
    `until /bin/ping -c1 -W1 ${name}; do /bin/sleep 0.01; done`,
  ]);
  const elapsedMs = performance.now() - startMs;
  await setup.b.engine.docker(['rm', '--force', name]);
  return elapsedMs;
}

/** Runs nsenter in the client's network namespace, and in its cgroup, by which the agent identifies it. */
function inClient({ client }: DockerSetup, args: readonly string[]): Promise<string> {
  const cgroup = /^0::(.*)/m.exec(readFileSync(`/proc/${client.pid}/cgroup`, 'utf8'))?.[1];
  const root = /^\S+ (\S+) cgroup2 /m.exec(readFileSync('/proc/mounts', 'utf8'))?.[1];
  const enterCgroup = ['sh', '-c', 'echo $$ >"$0" && exec "$@"', `${root}${cgroup}/cgroup.procs`];
  return run([...enterCgroup, ...client.namespace.command(args)]);
}

function daemonsOf({ a, agents: [agent] }: DockerSetup): readonly number[] {
  return agent === undefined ? [a.engine.pid] : [a.engine.pid, agent.program.pid];
}

function daemonsMb(setup: DockerSetup, kind: MemoryKind): number {
  return round(sum(daemonsOf(setup).map((pid) => memoryMb(pid, kind))));
}

function median(values: readonly number[]): number {
  return summary(values)?.p50 ?? Number.NaN;
}

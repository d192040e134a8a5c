/**
 * Measures starts of the program from exec to result, and for comparison those of an empty Node and of floor.ts. For
 * agents, the events in their log give a timeline.
 */
import { Agent } from '../support/lab/agent.ts';
import { fourHosts, startVoters } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { DEBUG, FLOOR } from './agents.ts';
import { childrenCpuMs, ownCpuMs } from './cpu-time.ts';
import { summary } from './statistics.ts';

const ROUNDS = 5;
const BUSY_PROCESSES = 8;
const COMMANDS = ['--version', 'status', 'members', 'leases', 'routes', 'paths', 'docker-opts', 'doctor'];

/**
 * The median milliseconds from exec to the first occurrence of each log event, and to `result`. `cpu` is the CPU time,
 * including that of child processes.
 */
export type Timeline = Readonly<Record<string, number>>;

export interface Starts
  extends Readonly<Record<'bareNode' | 'floor' | 'joinFloor' | 'init' | 'join' | 'restart', Timeline>> {
  readonly commands: Readonly<Record<string, Timeline>>;
  /** The starts while eight other processes compute. */
  readonly busy: Readonly<Record<'join' | 'restart', Timeline>>;
}

export async function measureStarts(progress: (text: string) => void): Promise<Starts> {
  progress('starts');
  await using lab = await Lab.createPlain();
  const { a, b, c, d } = await fourHosts(lab);
  const further = new Agent(d);
  const bareNode = await medians(() =>
    command(() => d.run([process.execPath, '-e', '0'], { env: further.env })),
  );
  const floor = await medians(() => command(() => d.run([...FLOOR, d.directory], { env: further.env })));
  const init = await medians(async () => {
    const timeline = await start(further, ['init']);
    await further.json(['down', '--purge', '--yes']);
    return timeline;
  });
  const cluster = await startVoters([a, b, c]);
  const voter = cluster.agent('b');
  const smallestJoin = [...FLOOR, d.directory, 'join', a.address, b.address, c.address];
  const joinFloor = await medians(() => command(() => d.run(smallestJoin, { env: further.env })));
  const commands: Record<string, Timeline> = {};
  for (const name of COMMANDS) commands[name] = await medians(() => command(() => voter.cli([name])));
  const joinAndRestart = async (): Promise<Starts['busy']> => ({
    join: await medians(async () => {
      const timeline = await start(further, ['join', cluster.token, a.address]);
      await further.json(['leave', '--yes']);
      return timeline;
    }),
    restart: await medians(async () => {
      await voter.kill();
      return await start(voter, ['agent']);
    }),
  });
  const quiet = await joinAndRestart();
  for (let count = 0; count < BUSY_PROCESSES; count++) d.start(['sh', '-c', 'while :; do :; done']);
  return { bareNode, floor, joinFloor, init, ...quiet, commands, busy: await joinAndRestart() };
}

async function command(run: () => Promise<unknown>): Promise<Timeline> {
  const [startMs, before] = [Date.now(), childrenCpuMs(process.pid)];
  await run();
  return { result: Date.now() - startMs, cpu: childrenCpuMs(process.pid) - before };
}

async function start(agent: Agent, words: readonly string[]): Promise<Timeline> {
  const startMs = Date.now();
  const program = agent.start([...words, '--json'], DEBUG);
  await agent.ready(program);
  const end = {
    result: Date.now() - startMs,
    cpu: ownCpuMs(program.pid) + childrenCpuMs(program.pid),
  };
  const events: Record<string, number> = {};
  for (const line of program.stderr.split('\n').filter((text) => text.startsWith('{'))) {
    const { event, time }: { event: string; time: string } = JSON.parse(line);
    events[event] ??= Date.parse(time) - startMs;
  }
  return { ...events, ...end };
}

async function medians(measure: () => Promise<Timeline>): Promise<Timeline> {
  const runs: Timeline[] = [];
  for (let round = 0; round < ROUNDS; round++) runs.push(await measure());
  const median = (name: string): number => summary(runs.flatMap((run) => run[name] ?? []))?.p50 ?? Number.NaN;
  return Object.fromEntries(Object.keys(runs[0] ?? {}).map((name) => [name, median(name)]));
}

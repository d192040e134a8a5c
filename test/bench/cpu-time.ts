/** Reads the kernel's CPU clocks, which are finer than the ticks of 10 ms in /proc. */
import { readFileSync } from 'node:fs';
import koffi from 'koffi';
import { EXIT } from '../../src/lib/errors.ts';
import type { Agent } from '../support/lab/agent.ts';

const libc = koffi.load(null);
const readClock: (clock: number, time: BigInt64Array) => number = libc.func('int clock_gettime(int, void *)');
const findClock: (pid: number, clock: Int32Array) => number = libc.func(
  'int clock_getcpuclockid(int, void *)',
);
const CLOCK_THREAD_CPUTIME_ID = 3;
/** The calls that begin a turn without being measured, while the processor's caches fill. */
const WARM_UP = 3;
const COMMAND_MS_MAX = 600_000;

/** The mean CPU time of `count` calls in this thread. */
export function callMicroseconds(operation: () => void, count: number): number {
  for (let done = 0; done < WARM_UP; done++) operation();
  const start = threadMicroseconds();
  for (let done = 0; done < count; done++) operation();
  return (threadMicroseconds() - start) / count;
}

export function threadMicroseconds(): number {
  return microseconds(CLOCK_THREAD_CPUTIME_ID);
}

/** The CPU time so far of a process and of those of its children that have ended. */
export function processMicroseconds(pid: number): number {
  const clock = new Int32Array(1);
  if (findClock(pid, clock) !== 0)
    throw new Error(`cannot read the CPU time of process ${pid}: it has ended`);
  return microseconds(clock[0] ?? 0) + childrenCpuMs(pid) * 1e3;
}

/** The CPU time so far of all threads of a process. */
export function ownCpuMs(pid: number): number {
  return statMs(pid, 14);
}

/** The CPU time of those children of a process that have ended. */
export function childrenCpuMs(pid: number): number {
  return statMs(pid, 16);
}

/** The sum of a field of a process's stat and the next one: user and system time, in ticks of 10 ms. */
function statMs(pid: number, field: 14 | 16): number {
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
  // The second field is the name, which may contain spaces.
  const fromThird = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return (Number(fromThird[field - 3]) + Number(fromThird[field - 2])) * 10;
}

/**
 * The CPU time of a command on an agent's host, with that of the programs that it starts. Bash reports it in milliseconds.
 * Rejects unless the command succeeds, or only finds the host degraded.
 */
export async function commandCpuMs({ host, env }: Agent, command: readonly string[]): Promise<number> {
  const timed = ['bash', '-c', 'TIMEFORMAT="%3U %3S"; time "$@"', 'bash', ...command];
  const { code, stderr } = await host.tryRun(timed, { env, timeoutMs: COMMAND_MS_MAX });
  const [, user, system] = /([\d.]+) ([\d.]+)\n$/.exec(stderr) ?? [];
  if (code !== EXIT.ok && code !== EXIT.degraded)
    throw new Error(`${command.join(' ')}: exit ${code}\n${stderr}`);
  return Math.round((Number(user) + Number(system)) * 1_000);
}

function microseconds(clock: number): number {
  const time = new BigInt64Array(2);
  readClock(clock, time);
  return Number(time[0]) * 1e6 + Number(time[1]) / 1e3;
}

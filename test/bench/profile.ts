/**
 * Shows where the CPU time of a join and of an idle agent goes, beside that of floor.ts. Needs `perf` (Debian's package
 * `linux-perf`), and a Node with symbols, as the official builds are.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { run } from '../support/command.ts';
import { Agent } from '../support/lab/agent.ts';
import { fourHosts, leaderOf, startVoters } from '../support/lab/cluster.ts';
import { Lab } from '../support/lab/lab.ts';
import { FLOOR, SETTLE_MS } from './agents.ts';

const SAMPLES_PER_MS = 5;
const IDLE_SECONDS = 20;

/** The places where the program spends its time, by a sample's symbol and file. The first match counts. */
const PLACES = [
  ['kernel', /\[kernel\./],
  // V8's interpreter and the machine code that V8 made. The JavaScript of Node and of packages cannot be told from ours.
  ['javaScript', / Builtins_|\/perf-\d+\.map|\[JIT\]|\/\/anon/],
  // V8 loads and compiles code, learns the shapes of objects, and collects garbage.
  ['v8', / v8::/],
  ['restOfNode', /./],
] as const;

/** Milliseconds of CPU time by place. `tools` are the child processes, with their time in the kernel. */
export type Profile = Readonly<Record<string, number>>;

export type Profiles = Readonly<Record<'join' | 'joinFloor' | 'idle' | 'idleFloor', Profile>>;

export async function measureProfiles(progress: (text: string) => void): Promise<Profiles> {
  await using lab = await Lab.createPlain();
  const { a, b, c, d } = await fourHosts(lab);
  const { agents, token } = await startVoters([a, b, c]);
  const joiner = new Agent(d);
  const { env } = joiner;
  const file = `${d.directory}/perf.data`;
  const record = ['perf', 'record', '--quiet', '-e', 'cpu-clock', '-F', `${SAMPLES_PER_MS * 1_000}`];
  record.push('--clockid', 'monotonic', '-o', file);

  progress('profile of a join');
  await d.run([...record, ...FLOOR, d.directory, 'join', a.address, b.address, c.address], { env });
  const joinFloor = await readProfile(file);
  const joining = d.start([...record, ...joiner.commandLine(['join', token, a.address, '--json'])], { env });
  await joiner.ready(joining);
  const readySeconds = Number(process.hrtime.bigint()) / 1e9;
  await joiner.json(['leave', '--yes']);
  await joining.exited;
  const join = await readProfile(file, readySeconds);

  progress('profile of an idle agent');
  const smallest = d.start([...FLOOR, d.directory, 'idle'], { env });
  await delay(SETTLE_MS);
  const leader = await leaderOf(agents);
  const [follower = leader] = agents.filter((agent) => agent !== leader);
  const watch = async (pid: number): Promise<Profile> => {
    await run([...record, '--pid', `${pid}`, 'sleep', `${IDLE_SECONDS}`]);
    return await readProfile(file);
  };
  return { join, joinFloor, idle: await watch(follower.program.pid), idleFloor: await watch(smallest.pid) };
}

/** Sums the samples in a file of `perf record`, up to a time of the monotonic clock. */
async function readProfile(file: string, untilSeconds = Number.POSITIVE_INFINITY): Promise<Profile> {
  const lines = (await run(['perf', 'script', '-i', file, '-F', 'pid,time,ip,sym,dso'])).trim().split('\n');
  const samples = lines.map((line) => /^\s*(\d+)\s+([\d.]+):(.*)$/.exec(line) ?? []);
  const program = samples[0]?.[1];
  const counts = new Map<string, number>();
  for (const [, pid, seconds, where = ''] of samples) {
    if (Number(seconds) > untilSeconds) continue;
    const place = (pid === program && PLACES.find(([, pattern]) => pattern.test(where))?.[0]) || 'tools';
    counts.set(place, (counts.get(place) ?? 0) + 1);
  }
  return Object.fromEntries([...counts].map(([place, count]) => [place, Math.round(count / SAMPLES_PER_MS)]));
}

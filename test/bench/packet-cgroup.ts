/**
 * Makes only tsflannel's setups pay for the eBPF program that an agent attaches to all sockets of its host. Each agent sees
 * only its host's cgroup, and the measured sockets are opened in there.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Agent } from '../support/lab/agent.ts';
import { withCgroups } from '../support/lab/agent-with-cgroups.ts';
import type { Host } from '../support/lab/lab.ts';
import { cgroupOf } from '../support/lab/leftovers.ts';

export class ConfinedAgent extends Agent {
  /** The directory of a cgroup whose sockets this agent's program sees. The lab removes it. */
  readonly socketCgroup: string;

  constructor(host: Host, path: string | undefined, env: Readonly<Record<string, string>>) {
    super(host, path, env);
    this.socketCgroup = join(cgroupRoot(), cgroupOf(host.directory), 'sockets');
    mkdirSync(this.socketCgroup, { recursive: true });
  }

  override commandLine(args: readonly string[]): readonly string[] {
    const confine = 'mount --bind "/sys/fs/cgroup/$0" /sys/fs/cgroup && exec "$@"';
    return withCgroups(['sh', '-c', confine, cgroupOf(this.host.directory), ...super.commandLine(args)]);
  }
}

/** Runs `open` with this process in the cgroup, if there is one. A socket stays in the cgroup in which it was created. */
export function inCgroup<T>(directory: string | undefined, open: () => T): T {
  if (directory === undefined) return open();
  const [, home = ''] = /^0::(.*)/m.exec(readFileSync('/proc/self/cgroup', 'utf8')) ?? [];
  enter(directory);
  try {
    return open();
  } finally {
    enter(join(cgroupRoot(), home));
  }
}

function enter(directory: string): void {
  writeFileSync(join(directory, 'cgroup.procs'), `${process.pid}`);
}

let root: string | undefined;

export function cgroupRoot(): string {
  root ??= /^\S+ (\S+) cgroup2 /m.exec(readFileSync('/proc/self/mounts', 'utf8'))?.[1];
  if (root === undefined) throw new Error('the benchmark needs cgroup v2, which is not mounted');
  return root;
}

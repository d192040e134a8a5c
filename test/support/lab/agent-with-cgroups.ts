/** An agent that can record the senders of DNS queries. `ip netns exec` hides the cgroups from all others. */
import { Agent } from './agent.ts';

export class AgentWithCgroups extends Agent {
  override commandLine(args: readonly string[]): readonly string[] {
    return withCgroups(super.commandLine(args));
  }
}

/** The command line that mounts the cgroups, and then runs `argv`. */
export function withCgroups(argv: readonly string[]): readonly string[] {
  return ['sh', '-c', 'mount -t cgroup2 none /sys/fs/cgroup && exec "$@"', 'sh', ...argv];
}

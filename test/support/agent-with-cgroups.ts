/** An agent that can record the senders of DNS queries. `ip netns exec` hides the cgroups from all others. */
import { Agent } from '../lab/agent.ts';

export class AgentWithCgroups extends Agent {
  override commandLine(args: readonly string[]): readonly string[] {
    const mount = 'mount -t cgroup2 none /sys/fs/cgroup && exec "$@"';
    return ['sh', '-c', mount, 'sh', ...super.commandLine(args)];
  }
}

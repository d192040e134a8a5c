/** An agent on a host of a lab that sees what it would in a pod: a read-only /proc/sys, and its settings in the environment. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Agent, executable } from '../lab/agent.ts';
import type { Host } from '../lab/lab.ts';
import type { ApiGateway } from './gateway.ts';

const READ_ONLY_SYSCTLS = 'mount --bind -o ro /proc/sys /proc/sys && exec "$@"';

/** `ip netns exec` gives each command a mount namespace of its own. */
class PodAgent extends Agent {
  override commandLine(args: readonly string[]): readonly string[] {
    return ['sh', '-c', READ_ONLY_SYSCTLS, 'sh', ...super.commandLine(args)];
  }
}

/** The Node is `node-HOST`. Its net-conf.json and net.d are in the host's directory. */
export async function createPodAgent(host: Host, gateway: ApiGateway): Promise<Agent> {
  const at = (file: string): string => join(host.directory, file);
  writeFileSync(at('kubeconfig'), gateway.kubeconfig(await gateway.exposeOn(host, '127.0.0.1')));
  mkdirSync(at('net.d'));
  return new PodAgent(host, executable(), {
    NODE_NAME: `node-${host.name}`,
    FLANNELD_KUBECONFIG_FILE: at('kubeconfig'),
    FLANNELD_NET_CONFIG_PATH: at('net-conf.json'),
    TSFLANNEL_CNI_DIR: at('net.d'),
    TSFLANNEL_CNI_BIN_DIR: at('bin'),
  });
}

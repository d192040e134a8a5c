/** Runs Debian's CNI plugins as a runtime does. */
import { join } from 'node:path';
import type { Host } from './lab.ts';
import type { Namespace } from './namespace.ts';

export const CNI_PLUGINS = '/usr/lib/cni';

interface ConfigurationList {
  readonly cniVersion: string;
  readonly name: string;
  readonly plugins: readonly { readonly type: string; readonly ipam?: object }[];
}

export interface PortMapping {
  readonly hostPort: number;
  readonly containerPort: number;
  readonly protocol: 'tcp' | 'udp';
}

/** Connects a namespace by the configuration list in `text`, and returns its addresses. */
export async function addPod(
  host: Host,
  pod: Namespace,
  text: string,
  portMappings: readonly PortMapping[] = [],
  folder: string = CNI_PLUGINS,
): Promise<readonly string[]> {
  const { cniVersion, name, plugins }: ConfigurationList = JSON.parse(text);
  const env = {
    CNI_COMMAND: 'ADD',
    CNI_CONTAINERID: pod.netns,
    CNI_NETNS: `/run/netns/${pod.netns}`,
    CNI_IFNAME: 'eth0',
    CNI_PATH: folder,
  };
  let prevResult: { readonly ips: readonly { readonly address: string }[] } | undefined;
  for (const plugin of plugins) {
    // All hosts of a lab share /var/lib.
    const ipam = plugin.ipam && { ...plugin.ipam, dataDir: join(host.directory, 'cni') };
    const input = JSON.stringify({
      ...plugin,
      cniVersion,
      name,
      ipam,
      prevResult,
      runtimeConfig: { portMappings },
    });
    prevResult = JSON.parse(await host.run([join(folder, plugin.type)], { input, env }));
  }
  return prevResult?.ips.map(({ address }) => address.replace(/\/.*/, '')) ?? [];
}

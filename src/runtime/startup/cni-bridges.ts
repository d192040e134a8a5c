/** Finds the bridges that this host's CNI configurations use. The plugin brings such a bridge up for the next pod. */
import { dirname, join } from 'node:path';
import type { HostFiles } from '../../linux/foreign-files.ts';
import { CNI_BRIDGE } from '../names.ts';
import { CNI_CONFIG_PATH } from './cni.ts';

/** The usual directory, and the directory of k3s. */
const DIRECTORIES = [dirname(CNI_CONFIG_PATH), '/var/lib/rancher/k3s/agent/etc/cni/net.d'];
const CONFIG_NAME = /\.(conf|conflist|json)$/;
const BRIDGE_PLUGIN = /"type"\s*:\s*"(bridge|flannel)"/;
const BRIDGE_NAME = /"bridge"\s*:\s*"([^"]+)"/;

export async function readCniBridges(files: HostFiles): Promise<readonly string[]> {
  const bridges: string[] = [];
  for (const directory of DIRECTORIES) {
    const names = (await files.names(directory)).filter((name) => CONFIG_NAME.test(name));
    for (const name of names) {
      const text = (await files.text(join(directory, name))) ?? '';
      if (BRIDGE_PLUGIN.test(text)) bridges.push(BRIDGE_NAME.exec(text)?.[1] ?? CNI_BRIDGE);
    }
  }
  return bridges;
}

/** Finds CNI configurations that would give new pods a wrong network. Pure. */
import { dirname } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { cidrCovers } from '../../lib/net/cidr.ts';
import { CNI_DIRECTORY, type CniLease, type CniNetwork, subnetsOfCni } from './config.ts';
import { type CniFile, NOMAD_DIRECTORY } from './host-files.ts';

/** The plugin types that are no sign of another network provider, because a runtime's own defaults use them too. */
const ORDINARY_PLUGINS = ['bridge', 'loopback', 'unknown'];

/** The configuration that the runtime would use in place of the one at `path`. */
export function nextCniFile(files: readonly CniFile[], path: string): CniFile | undefined {
  return files.find((file) => dirname(file.path) === dirname(path) && file.path > path && !isMultus(file));
}

/** The plugin of another network, such as Calico, that creates the pods' interfaces under this configuration; null if none does. */
export function foreignPlugin({ type, network }: CniFile): string | null {
  const plugin = type === 'flannel' ? (network?.options.type ?? 'bridge') : type;
  return ORDINARY_PLUGINS.includes(plugin) ? null : plugin;
}

/** Whether a configuration is that of Multus, which has to come first and calls the next configuration. */
export function isMultus({ type }: CniFile): boolean {
  return type.startsWith('multus');
}

/** Reports the files that a runtime prefers to the one at `path`, or else another provider's network that `path` hides. */
export function shadowProblems(files: readonly CniFile[], path: string): readonly Problem[] {
  // Nomad chooses a configuration by the network's name.
  if (dirname(path) === NOMAD_DIRECTORY) return [];
  const earlier = files
    .filter((file) => dirname(file.path) === dirname(path) && file.path < path)
    .filter((file) => !isMultus(file))
    .map((file) => file.path);
  if (earlier.length > 0) return [problem('cni-config-shadowed', { path, earlier })];
  const next = nextCniFile(files, path);
  const plugin = next && foreignPlugin(next);
  return next && plugin ? [problem('cni-plugin-displaced', { path, other: next.path, plugin })] : [];
}

/** Compares a saved output of `docker-opts --format cni` with what the command would print now. */
export function outdatedProblems({ path, network }: CniFile, lease: CniLease): readonly Problem[] {
  const faults = network === null ? ['is not a valid configuration'] : faultsOf(network, lease);
  if (faults.length === 0) return [];
  const directory = dirname(path) === CNI_DIRECTORY ? null : dirname(path);
  return [problem('cni-config-outdated', { path, faults, directory })];
}

/**
 * How a configuration differs from the lease, as clauses for users. Using only part of the subnet, a smaller MTU, and
 * masquerading in addition to the agent are not listed: they do no harm, and may be intended.
 */
function faultsOf(network: CniNetwork, { subnets, mtu, ipMasq }: CniLease): readonly string[] {
  const { options } = network;
  const ranges = subnetsOfCni(network);
  const former = ranges.filter((range) => !subnets.some((subnet) => cidrCovers(subnet, range)));
  const missing = subnets.filter((subnet) => !ranges.some((range) => cidrCovers(subnet, range)));
  const faults = [
    ...former.map((range) => `has the former subnet ${range}`),
    ...missing.map((subnet) => `lacks the subnet ${subnet}`),
  ];
  if ((options.mtu ?? 0) > mtu) faults.push(`has the MTU ${options.mtu} instead of ${mtu}`);
  if (ipMasq && options.ipMasq === false) faults.push('leaves masquerading to an agent without --ip-masq');
  return faults;
}

/**
 * Finds the CNI network that this host's pods already use. Under another network name, the `host-local` IPAM plugin
 * would start afresh, and give new pods the addresses of running pods. Pure.
 */
import { type Cidr, cidrCovers, cidrsOverlap } from '../../lib/net/cidr.ts';
import { type CniLease, type CniNetwork, defaultNetwork, READY_FILE, subnetsOfCni } from './config.ts';
import { type CniFile, isOwnCniFile } from './host-files.ts';

const KEPT_IPAM_KEYS = ['type', 'subnet', 'ranges', 'dataDir', 'routes'];
/** The kernel's minimum for a veth device. */
const MTU_MIN = 68;

/**
 * The CNI network that pods in `subnets` already use; null if there is none. `namesInUse` are the networks that have
 * given out addresses of the subnets. Their files may be gone already.
 */
export function existingNetwork(
  files: readonly CniFile[],
  subnets: readonly Cidr[],
  namesInUse: readonly string[] = [],
): CniNetwork | null {
  const networks = files
    .filter((file) => servesSubnets(file, subnets))
    .flatMap(({ network }) => network ?? []);
  const [mostUsed] = namesInUse;
  if (mostUsed === undefined) return networks[0] ?? null;
  // A network with a `dataDir` stores its addresses elsewhere, so `namesInUse` cannot rule it out.
  const mayBeInUse = ({ name, options }: CniNetwork): boolean =>
    namesInUse.includes(name) || options.ipam?.dataDir !== undefined;
  return networks.find(mayBeInUse) ?? defaultNetwork(mostUsed);
}

/** Keeps the plugins that another program, such as a service mesh, has chained to the network in `file`. */
export function withChainedPlugins(network: CniNetwork, file: CniFile): CniNetwork {
  return file.network?.name === network.name ? { ...network, chained: file.network.chained } : network;
}

/**
 * Updates `network` with the edits made to flannel's CNI file, `replaced`, since the agent last wrote its own, `file`.
 * `file.mark.inherited` lists the chained plugins that flannel's file had at that write. By comparing with that list,
 * plugins that other installers have added to `file` stay, and plugins that they have removed do not return.
 */
export function withEditsOf(replaced: CniFile | undefined, network: CniNetwork, file: CniFile): CniNetwork {
  const template = replaced?.network;
  if (template?.name !== network.name) return network;
  const inherited = file.mark?.inherited ?? [];
  const has = ({ chained }: CniNetwork, type: string): boolean =>
    chained.some((plugin) => plugin.type === type);
  const fromTemplate = template.chained.filter(({ type }) => has(network, type) || !inherited.includes(type));
  const added = network.chained.filter(({ type }) => !has(template, type) && !inherited.includes(type));
  return { ...template, chained: [...fromTemplate, ...added] };
}

/** Lowers the MTU to that of the replaced configuration, whose author may know of a narrower path. */
export function keptMtu(mtu: number, replaced: CniFile | undefined): number {
  const chosen = replaced?.network?.options.mtu ?? mtu;
  return Number.isInteger(chosen) && chosen >= MTU_MIN ? Math.min(mtu, chosen) : mtu;
}

/** Names the settings of an existing network that are lost when the agent's configuration replaces it. */
export function droppedSettings(
  network: CniNetwork,
  { subnets, networks = [], mtu }: Omit<CniLease, 'ipMasq'>,
): readonly string[] {
  const { options } = network;
  const ipamParts = [options.ipam ?? {}, ...(options.ipam?.ranges ?? []).flat()];
  const ipamKeys = new Set(ipamParts.flatMap((part) => Object.keys(part)));
  if (options.ipam?.resolvConf?.endsWith(`/${READY_FILE}`)) ipamKeys.delete('resolvConf');
  const dropped = [...ipamKeys].filter((key) => !KEPT_IPAM_KEYS.includes(key));
  if (options.ipam?.routes?.some(({ dst }) => !networks.some((kept) => kept === dst))) dropped.push('routes');
  for (const range of subnetsOfCni(network))
    if (subnets.some((subnet) => subnet !== range && cidrCovers(subnet, range)))
      dropped.push(`subnet ${range}`);
  if ((options.mtu ?? mtu) < mtu) dropped.push(`mtu ${options.mtu}`);
  if ('isDefaultGateway' in options && options.isDefaultGateway === false) dropped.push('isDefaultGateway');
  return dropped;
}

function servesSubnets(file: CniFile, subnets: readonly Cidr[]): boolean {
  if (file.type === 'flannel' || file.mark !== undefined || isOwnCniFile(file)) return true;
  const named = file.network === null ? [] : subnetsOfCni(file.network);
  return named.some((range) => subnets.some((subnet) => cidrsOverlap(subnet, range)));
}

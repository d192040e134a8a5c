/**
 * Builds the configuration that puts the pods of a CNI runtime into this host's subnet, and parses existing
 * configurations. By default it needs only the standard plugins `bridge`, `host-local` and `portmap`. Pure.
 */
import { type Cidr, cidrBase, cidrCovers, parseCidr } from '../../lib/net/cidr.ts';
import { ipAdd } from '../../lib/net/ip.ts';
import {
  anyObject,
  array,
  boolean,
  list,
  looseObject,
  nullable,
  number,
  openObject,
  optional,
  type Parsed,
  string,
  text,
} from '../../lib/text/strict-json.ts';
import { CNI_BRIDGE, NETWORK_NAME } from '../names.ts';

export const CNI_DIRECTORY = '/etc/cni/net.d';
export const CNI_FILE = '10-tsflannel.conflist';
export const CNI_BYTES_MAX: number = 64 << 10;
/** The CNI version of the file: the newest that the plugins of Ubuntu 22.04 know. Current plugins still accept it. */
const CNI_VERSION = '0.4.0';
const PLUGINS_MAX = 32;
/**
 * The options that tie `portmap` to a firewall backend. If one is set, forcing another backend would keep pods from
 * starting.
 */
const BACKEND_OPTIONS = ['backend', 'conditionsV4', 'conditionsV6', 'externalSetMarkChain'];

const networkName = text(/^[A-Za-z0-9][\w.-]{0,254}$/);
const pluginList = list(looseObject({ type: string }), PLUGINS_MAX);
const bridgePlugin = looseObject({
  type: optional(string),
  bridge: optional(string),
  mtu: optional(number),
  ipMasq: optional(boolean),
  ipam: optional(
    looseObject({
      dataDir: optional(string),
      resolvConf: optional(string),
      subnet: optional(string),
      routes: optional(nullable(array(looseObject({ dst: optional(string) })))),
      ranges: optional(array(array(looseObject({ subnet: string })))),
    }),
  ),
});

export const cniNetwork = openObject({
  /** The network's name. `host-local` stores the addresses in use under it, and Nomad's jobs refer to it. */
  name: networkName,
  /** The options of the plugin `bridge`. */
  options: bridgePlugin,
  /** The plugins that run after `bridge`. */
  chained: pluginList,
});
export type CniNetwork = Parsed<typeof cniNetwork>;

/** The key `tsflannel`, which marks a configuration file as maintained by the agent. Runtimes ignore it. */
const cniMark = openObject({
  runDir: string,
  /** The types of the plugins that flannel's configuration had at the last write. */
  inherited: optional(list(string, PLUGINS_MAX)),
});
export type CniMark = Parsed<typeof cniMark>;

/** The name of the agent's `requiredFile`. */
export const READY_FILE = 'network-ready';

/** The values of a configuration that follow the lease. */
export interface CniLease {
  readonly subnets: readonly Cidr[];
  /** The ranges of all hosts' pods. */
  readonly networks?: readonly Cidr[];
  readonly mtu: number;
  /** Whether the plugin masquerades, because the agent does not. */
  readonly ipMasq: boolean;
  /** The path of an empty file. No pod can start while that file is missing. */
  readonly requiredFile?: string;
  /** True if iptables is installed but has no kernel modules. The plugins would choose it, and fail. */
  readonly needsNftables?: boolean;
}

export interface ParsedCniConfig {
  /** The type of the first plugin. */
  readonly type: string;
  /** The network that the file defines; null unless the first plugin is `bridge` or `flannel`. */
  readonly network: CniNetwork | null;
  readonly mark?: CniMark;
}

export function defaultNetwork(name: string = NETWORK_NAME): CniNetwork {
  const portmap = { type: 'portmap', capabilities: { portMappings: true } };
  return { name, options: {}, chained: [portmap] };
}

export function cniConfig(
  { subnets, networks = [], mtu, ipMasq, requiredFile, needsNftables }: CniLease,
  network: CniNetwork = defaultNetwork(),
): object {
  const dataDir = network.options.ipam?.dataDir;
  const routes = subnets.flatMap((subnet) => routesFrom(subnet, networks));
  const required = { type: 'bridge', bridge: bridgeOfCni(network), isDefaultGateway: true };
  const inherited = Object.entries(network.options).filter(([key]) => !(key in required));
  const bridge = {
    ...required,
    // A pod may reach itself through a Service.
    hairpinMode: true,
    ...(needsNftables && ipMasq && { ipMasqBackend: 'nftables' }),
    ...Object.fromEntries(inherited),
    // The plugin exempts only the host's subnet. The agent's NAT chain runs first, and exempts the rest of the network.
    ipMasq,
    mtu,
    ipam: {
      type: 'host-local',
      ranges: subnets.map((subnet) => [{ subnet }]),
      ...(routes.length > 0 && { routes }),
      ...(dataDir !== undefined && { dataDir }),
      // `host-local` gives out no address while it cannot read this file, but still releases addresses.
      ...(requiredFile !== undefined && { resolvConf: requiredFile }),
    },
  };
  const chained = needsNftables ? network.chained.map(withNftables) : network.chained;
  return { cniVersion: CNI_VERSION, name: network.name, plugins: [bridge, ...chained] };
}

/** Makes `portmap` use nftables, unless its options choose a backend. Plugins before version 1.6 ignore the option. */
function withNftables(plugin: CniNetwork['chained'][number]): object {
  const isUndecided = plugin.type === 'portmap' && !BACKEND_OPTIONS.some((option) => option in plugin);
  return isUndecided ? { ...plugin, backend: 'nftables' } : plugin;
}

/**
 * A pod's routes to the cluster's networks, which keep it connected if a VPN or a second interface takes its default route.
 * They name the gateway, because the plugin's CHECK needs it.
 */
function routesFrom(subnet: Cidr, networks: readonly Cidr[]): readonly object[] {
  const around = networks.filter((network) => network !== subnet && cidrCovers(network, subnet));
  return around.map((dst) => ({ dst, gw: ipAdd(cidrBase(subnet), 1) }));
}

/** Reads a list of plugins, or the older format with a single plugin. Throws DecodeError. */
export function parseCniConfig(json: unknown): ParsedCniConfig {
  const file = openObject({ name: networkName, plugins: optional(pluginList), tsflannel: optional(cniMark) });
  const { name, plugins, tsflannel: mark } = file(json);
  const [first, ...chained] = plugins ?? pluginList([json]);
  const schema = { type: string, delegate: optional(anyObject), ipam: optional(anyObject) };
  const { type, delegate, ipam } = openObject(schema)(first);
  if (type !== 'bridge' && type !== 'flannel') return { type, network: null };
  // flannel's plugin passes `delegate` and `ipam` on to the plugin `bridge`.
  const options = bridgePlugin(type === 'flannel' ? { ...delegate, ...(ipam && { ipam }) } : first);
  return { type, network: { name, options, chained }, ...(mark && { mark }) };
}

export function bridgeOfCni({ options }: CniNetwork): string {
  return options.bridge ?? CNI_BRIDGE;
}

/** The subnets that a configuration names. flannel's plugin names none, because it reads subnet.env. */
export function subnetsOfCni({ options: { ipam } }: CniNetwork): readonly Cidr[] {
  const ranges = [ipam, ...(ipam?.ranges ?? []).flat()];
  return ranges.flatMap((range) => parseCidr(range?.subnet ?? '') ?? []);
}

/** flannel's net-conf.json in Kubernetes, where the controller manager hands out the subnets. Pure. */
import type { Lease } from '../../cluster/state/leases/lease.ts';
import { FlannelFields } from '../../config/flannel-json.ts';
import { CONFIG_BYTES_MAX } from '../../config/limits.ts';
import {
  type NetworkConfig,
  type NetworkConfigResult,
  networkConfigFromJson,
  parseNetworkConfig,
} from '../../config/network-config.ts';
import { orThrow } from '../../lib/errors.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength } from '../../lib/net/cidr.ts';
import { ipBits } from '../../lib/net/ip.ts';
import { fieldsOf, parseJsonBytes, unlessMalformed } from '../../lib/text/strict-json.ts';

const RANGE_KEY = /^(IPv6)?Subnet(Len|Min|Max)$/i;

/** The backends that a net-conf.json without `Backend` can mean: flannel's default from 0.29 on, and tsflannel's. */
export type DefaultBackend = 'vxlan' | 'host-gw';

/**
 * Parses net-conf.json, with `backend` as its `Backend` if that is given. Ignores SubnetLen, SubnetMin and SubnetMax,
 * even if they are invalid, as flannel does in this mode.
 */
export function parseNetConf(text: string, backend?: DefaultBackend): NetworkConfigResult {
  const fields = readFields(text);
  const explicit = fields && { ...fields, ...(backend && { Backend: { Type: backend } }) };
  return parseNetworkConfig(explicit === undefined ? text : JSON.stringify(explicit), 'kubernetes');
}

/** Whether a valid net-conf.json has the key `Backend`. */
export function namesBackend(text: string): boolean {
  return new FlannelFields(readFields(text) ?? null, 'net-conf.json').raw('Backend') !== undefined;
}

function readFields(text: string): object | undefined {
  return unlessMalformed(() => withoutRange(parseJsonBytes(Buffer.from(text), CONFIG_BYTES_MAX)));
}

/**
 * The configuration with the range from which Kubernetes took this node's podCIDRs. A takeover recognises flannel's routes
 * by that range, which includes the network's first subnet.
 */
export function withPodRange(config: NetworkConfig, { subnet, ipv6Subnet }: Lease): NetworkConfig {
  const { Network: network, IPv6Network: ipv6Network } = config;
  const ipv4 = network && subnet && { SubnetLen: rangeLength(network, subnet), SubnetMin: cidrBase(network) };
  const ipv6 = ipv6Network &&
    ipv6Subnet && {
      IPv6SubnetLen: rangeLength(ipv6Network, ipv6Subnet),
      IPv6SubnetMin: cidrBase(ipv6Network),
    };
  const ranged = { ...withoutRange(config), ...ipv4, ...ipv6 };
  return orThrow(networkConfigFromJson(ranged, 'kubernetes')).config;
}

/** The podCIDR's length, within what a configuration allows: at least four subnets of at least four addresses. */
function rangeLength(network: Cidr, podCidr: Cidr): number {
  const shortest = cidrLength(network) + 2;
  const longest = ipBits(cidrFamily(network)) - 2;
  return Math.min(Math.max(cidrLength(podCidr), shortest), longest);
}

function withoutRange(config: unknown): object {
  return Object.fromEntries(fieldsOf(config).filter(([key]) => !RANGE_KEY.test(key)));
}

/**
 * The value of the annotation `backend-type`. host-gw keeps its name despite its VXLAN fallback, because flannel
 * ignores Nodes of other types.
 */
export function backendTypeOf({ Backend, Encryption }: NetworkConfig): string {
  return Encryption === undefined ? Backend.Type : 'wireguard';
}

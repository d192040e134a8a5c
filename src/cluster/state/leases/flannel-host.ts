/**
 * The hosts that flannel knew when this cluster took over its network, as read from a dump of flannel's etcd. Until
 * such a host joins, it has an absent lease like a removed member: no other host gets its subnet, and packets are
 * routed to it as flannel routes them. It has no identity key yet, so its node id is derived from its address. Pure.
 *
 * With such leases, a host that has migrated to tsflannel reaches the remaining flannel hosts through the same code as
 * any peer. Keeping flannel's own routes and kernel entries instead would need special cases in the firewall, the data
 * plane and the tunnel.
 */
import { hash } from 'node:crypto';
import { MTU_MAX } from '../../../config/limits.ts';
import { type NetworkConfig, type NetworkOptions, networkFamilies } from '../../../config/network-config.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrCovers,
  cidrLast,
  cidrLength,
  cidrOf,
  cidrsOverlap,
} from '../../../lib/net/cidr.ts';
import { compareIp, FAMILIES, type Ip } from '../../../lib/net/ip.ts';
import { cidr, ip, nullable, object, optional, type Parsed } from '../../../lib/text/strict-json.ts';
import { type NodeId, toNodeId } from '../members/node-id.ts';
import {
  addTime,
  type ClusterTime,
  type Lease,
  type LeaseAttributes,
  leaseFits,
  leaseKey,
  subnetsOf,
  vxlanData,
  wireguardData,
} from './lease.ts';

export const flannelHost = object({
  subnet: nullable(cidr),
  ipv6Subnet: nullable(cidr),
  publicIp: nullable(ip),
  publicIpv6: nullable(ip),
  /** The VXLAN device of the host; null with host-gw. */
  backendData: nullable(vxlanData),
  backendV6Data: nullable(vxlanData),
  /** The WireGuard public key of the host; left out unless flannel's backend is wireguard. */
  wireguard: optional(wireguardData),
});
export type FlannelHost = Parsed<typeof flannelHost>;

/** How long the subnets of flannel hosts that have not joined are kept. Afterwards their leases count as expired. */
const KEPT_MS = 10 * 366 * 24 * 3_600_000;

/** The first reason why these hosts cannot be taken over with their subnets; null if they can. */
export function flannelHostsError(config: NetworkConfig, hosts: readonly FlannelHost[]): UserError | null {
  const owners = new Map<Ip, FlannelHost>();
  for (const host of hosts) {
    const subnets = subnetsOf(host).join(' and ');
    if (subnets === '') return unusableDump('One of the leases has no subnet.');
    if (!leaseFits(config, host))
      return unusableDump(`The lease ${subnets} of ${nameOf(host)} does not fit the network configuration.`);
    if (networkFamilies(config).some((family) => addressOf(host, family) === null))
      return unusableDump(`The lease ${subnets} has no host address.`);
    for (const family of FAMILIES) {
      const address = addressOf(host, family);
      if (address === null) continue;
      const other = owners.get(address);
      if (other !== undefined)
        return unusableDump(`${address} has two leases, ${subnetsOf(other).join(' and ')} and ${subnets}.`);
      owners.set(address, host);
    }
  }
  const isEncrypted = hosts.some(({ wireguard }) => wireguard !== undefined);
  if (hosts.length > 0 && config.Encryption !== (isEncrypted ? 'wireguard' : undefined))
    return unusableDump(
      `The flannel hosts encrypt ${isEncrypted ? 'all packets' : 'nothing'}, so they ` +
        'could not reach hosts with a different encryption setting.',
      'Import the network unchanged, and change "Encryption" with "tsflannel ' +
        'config set" after all hosts have migrated.',
    );
  const overlap = firstOverlap(hosts.flatMap(subnetsOf));
  return overlap && unusableDump(`The leases ${overlap.join(' and ')} overlap.`);
}

/**
 * Returns `init` options that shrink the container network to its largest part that contains all leases and no host
 * address. flannel allows a network that contains the LAN, and uses SubnetMin and SubnetMax to keep the subnets out of
 * the LAN; tsflannel needs the whole network for containers. Null if the network contains no host address, or if there
 * is no such part.
 */
export function networkWithoutHosts(
  { Network, SubnetLen, SubnetMin, SubnetMax }: NetworkConfig,
  hosts: readonly FlannelHost[],
): Pick<NetworkOptions, 'network' | 'subnetMin' | 'subnetMax'> | null {
  const leases = hosts.flatMap(({ subnet }) => subnet ?? []);
  const addresses = hosts.flatMap(({ publicIp }) => publicIp ?? []);
  const [first] = leases;
  if (Network === undefined || SubnetMin === undefined || SubnetMax === undefined || first === undefined)
    return null;
  let network = Network;
  while (addresses.some((ip) => cidrContains(network, ip))) {
    network = cidrOf(cidrBase(first), cidrLength(network) + 1);
    if (!leases.every((lease) => cidrCovers(network, lease))) return null;
  }
  if (network === Network) return null;
  const last = cidrBase(cidrOf(cidrLast(network), SubnetLen ?? cidrLength(first)));
  return {
    network,
    subnetMin: cidrContains(network, SubnetMin) ? SubnetMin : cidrBase(network),
    subnetMax: cidrContains(network, SubnetMax) ? SubnetMax : last,
  };
}

/** The initial leases of a new cluster: an absent lease for each host imported from flannel. */
export function leasesOf(
  config: NetworkConfig,
  hosts: readonly FlannelHost[],
  time: ClusterTime,
): ReadonlyMap<Cidr, Lease> {
  const leases = hosts.map((host): Lease => {
    const { subnet, ipv6Subnet, publicIp, publicIpv6, backendData, backendV6Data, wireguard } = host;
    const attributes: LeaseAttributes = {
      publicIp,
      publicIpv6,
      interfaceIp: publicIp,
      // flannel does not publish the MTU of a host's link, so only the sender's own MTU applies.
      linkMtu: MTU_MAX,
      backendType: config.Backend.Type,
      backendData,
      ...(backendV6Data && { backendV6Data }),
      ...(wireguard && { wireguard }),
    };
    const expiresAt = addTime(time, KEPT_MS);
    return { subnet, ipv6Subnet, nodeId: flannelNodeId(host), attributes, state: 'absent', expiresAt };
  });
  return new Map(leases.map((lease) => [leaseKey(lease), lease]));
}

/** The id, addresses and subnets of this host at the time when it is taken over from flannel. */
export interface FormerHost {
  readonly nodeId: NodeId;
  /** The addresses that the host is reached by from now on. */
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
  /** The subnets that the host's containers may be on. */
  readonly subnets: readonly Cidr[];
}

/**
 * The refusal to take this host over from flannel if its containers run on a subnet that is leased to another host;
 * else null. That happens if flannel knew this host by another address, or if another host has taken the subnet since.
 */
export function keptForAnother(leases: readonly Lease[], host: FormerHost): UserError | null {
  const own = [host.publicIp, host.publicIpv6].filter((ip) => ip !== null);
  for (const { nodeId, attributes, ...lease } of leases) {
    const theirs = [attributes.publicIp, attributes.publicIpv6].filter((ip) => ip !== null);
    if (nodeId === host.nodeId || theirs.some((ip) => own.includes(ip))) continue;
    const subnet = subnetsOf(lease).find((one) => host.subnets.some((mine) => cidrsOverlap(one, mine)));
    if (subnet === undefined) continue;
    return userError(
      'subnet-of-another-host',
      EXIT.conflict,
      `The containers of this host use ${subnet}, which is leased to ` +
        `${theirs.join(' and ')}, but the address of this host is ${own.join(' and ')}.`,
      `If this host also has that address, add "--public-ip ${theirs[0]}". Otherwise replace it with ${own[0]} ` +
        `in the dump, or free the subnet with "tsflannel lease rm ${subnet}" on a voter.`,
    );
  }
  return null;
}

/** If the lease was imported from flannel and its host has not joined yet, the address of that host; else null. */
export function awaitedAddress({ nodeId, attributes }: Pick<Lease, 'nodeId' | 'attributes'>): Ip | null {
  const address = attributes.publicIp ?? attributes.publicIpv6;
  return address !== null && nodeId === flannelNodeId(attributes) ? address : null;
}

function flannelNodeId({ publicIp, publicIpv6 }: Pick<FlannelHost, 'publicIp' | 'publicIpv6'>): NodeId {
  const text = `flannel host ${publicIp ?? publicIpv6}`;
  return toNodeId(hash('sha256', text).slice(0, 32));
}

function addressOf({ publicIp, publicIpv6 }: FlannelHost, family: 4 | 6): Ip | null {
  return family === 4 ? publicIp : publicIpv6;
}

function nameOf({ publicIp, publicIpv6 }: FlannelHost): string {
  return publicIp ?? publicIpv6 ?? 'an unnamed host';
}

/** Finds two subnets that overlap. After sorting by base address, only neighbours need to be compared. */
function firstOverlap(subnets: readonly Cidr[]): readonly [Cidr, Cidr] | null {
  const sorted = [...subnets].sort((a, b) => compareIp(cidrBase(a), cidrBase(b)));
  for (const [place, subnet] of sorted.entries()) {
    const next = sorted[place + 1];
    if (next !== undefined && cidrsOverlap(subnet, next)) return [subnet, next];
  }
  return null;
}

/** The refusal for a dump that is well-formed but cannot be taken over (exit code 2). */
export function unusableDump(
  text: string,
  fix = 'Remove the keys of hosts that no longer exist from the dump. If a host ' +
    'has two leases, keep the one in its subnet.env.',
): UserError {
  return userError('flannel-dump-unusable', EXIT.usage, text, fix);
}

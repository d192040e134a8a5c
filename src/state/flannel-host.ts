/**
 * A host that flannel knew when this cluster took over its network, as a dump of flannel's etcd tells of it. Until such
 * a host joins, it is a peer like one that was removed and whose lease is kept: nobody else gets its subnet, and it is
 * routed as flannel routes it. It has no key yet and so no node id; its address stands for both. Pure.
 *
 * So a host that has moved reaches the others by the same code as any peer. Keeping flannel's own routes and entries
 * would need an exception in the firewall, the data plane and the tunnel.
 */
import { createHash } from 'node:crypto';
import { MTU_MAX } from '../config/limits.ts';
import { type NetworkConfig, type NetworkOptions, networkFamilies } from '../config/network-config.ts';
import { cidr, type Fields, ip, nullable, type Parser, record } from '../config/strict-json.ts';
import { EXIT, type Refusal, refuse } from '../errors.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrCovers,
  cidrLast,
  cidrLength,
  cidrOf,
  cidrsOverlap,
} from '../net/cidr.ts';
import { compareIp, FAMILIES, type Ip } from '../net/ip.ts';
import { addTime } from './cluster-time.ts';
import {
  type ClusterTime,
  type Lease,
  type LeaseAttributes,
  leaseKey,
  type NodeId,
  subnetsOf,
  toNodeId,
  type VxlanData,
  type WireguardData,
} from './lease.ts';
import { vxlanData, wireguardData } from './lease-codec.ts';
import { leaseFits } from './lease-fit.ts';

export interface FlannelHost {
  readonly subnet: Cidr | null;
  readonly ipv6Subnet: Cidr | null;
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
  /** The vxlan device of the host; null with host-gw. */
  readonly backendData: VxlanData | null;
  readonly backendV6Data: VxlanData | null;
  /** The key of the host; left out unless flannel's backend is wireguard. */
  readonly wireguard?: WireguardData;
}

/** How long subnets are kept for hosts that have not joined. Afterwards they count as those of absent hosts. */
const KEPT_MS: number = 10 * 366 * 24 * 3_600_000;

export const flannelHost: Parser<FlannelHost> = record((fields: Fields) => ({
  subnet: fields.get('subnet', nullable(cidr)),
  ipv6Subnet: fields.get('ipv6Subnet', nullable(cidr)),
  publicIp: fields.get('publicIp', nullable(ip)),
  publicIpv6: fields.get('publicIpv6', nullable(ip)),
  backendData: fields.get('backendData', nullable(vxlanData)),
  backendV6Data: fields.get('backendV6Data', nullable(vxlanData)),
  ...(fields.has('wireguard') && { wireguard: fields.get('wireguard', wireguardData) }),
}));

/** The first reason why these hosts cannot be taken over with their subnets; null if they can. */
export function flannelHostsRefusal(config: NetworkConfig, hosts: readonly FlannelHost[]): Refusal | null {
  const owners = new Map<Ip, FlannelHost>();
  for (const host of hosts) {
    const subnets = subnetsOf(host).join(' and ');
    if (subnets === '') return unusableDump('One of the leases has no subnet.');
    if (!leaseFits(config, host))
      return unusableDump(
        `The lease ${subnets} of ${nameOf(host)} is none that the network configuration allows.`,
      );
    if (networkFamilies(config).some((family) => addressOf(host, family) === null))
      return unusableDump(`The lease ${subnets} names no address of its host.`);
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
      `The hosts of flannel encrypt ${isEncrypted ? 'all packets' : 'nothing'}, and would not reach hosts that do otherwise.`,
      'Take the network over as it is, and change "Encryption" with "tsflannel config set" when all hosts have moved.',
    );
  const overlap = firstOverlap(hosts.flatMap(subnetsOf));
  return overlap && unusableDump(`The leases ${overlap.join(' and ')} overlap.`);
}

/**
 * The options that keep the hosts themselves out of the container network: the widest part of it that has all leases and
 * no host. flannel allows a network that contains the LAN, with SubnetMin and SubnetMax to keep its subnets apart from it;
 * here a packet from an address of the network has to come from a container. Null where nothing has to change, or no part
 * will do.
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

/** The leases that a cluster begins with. */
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
      // Unknown: flannel hosts do not tell the MTU of their links. The sender's own limit applies.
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

/** This host as it was under flannel. */
export interface FormerHost {
  readonly nodeId: NodeId;
  /** The addresses that the host is reached by from now on. */
  readonly publicIp: Ip | null;
  readonly publicIpv6: Ip | null;
  /** The subnets that the host's containers may be on. */
  readonly subnets: readonly Cidr[];
}

/**
 * Why a host that is taken over from flannel would get another subnet under its running containers; null where it keeps
 * its own. flannel knew the host by another address than the one that it has now, or somebody else took the subnet.
 */
export function keptForAnother(leases: readonly Lease[], host: FormerHost): Refusal | null {
  const own = [host.publicIp, host.publicIpv6].filter((ip) => ip !== null);
  for (const { nodeId, attributes, ...lease } of leases) {
    const theirs = [attributes.publicIp, attributes.publicIpv6].filter((ip) => ip !== null);
    if (nodeId === host.nodeId || theirs.some((ip) => own.includes(ip))) continue;
    const subnet = subnetsOf(lease).find((one) => host.subnets.some((mine) => cidrsOverlap(one, mine)));
    if (subnet === undefined) continue;
    return refuse(
      'subnet-of-another-host',
      EXIT.conflict,
      `The containers of this host are on ${subnet}, which belongs to ${theirs.join(' and ')}, and this host is ${own.join(' and ')}.`,
      `If that is an address of this host, too, add "--public-ip ${theirs[0]}"; else put ${own[0]} in its place in the dump, or free the subnet with "tsflannel lease release ${subnet}" on a voter.`,
    );
  }
  return null;
}

/** The address of a host that flannel knew and that has not joined yet; null for every other lease. */
export function awaitedAddress({ nodeId, attributes }: Pick<Lease, 'nodeId' | 'attributes'>): Ip | null {
  const address = attributes.publicIp ?? attributes.publicIpv6;
  return address !== null && nodeId === flannelNodeId(attributes) ? address : null;
}

function flannelNodeId({ publicIp, publicIpv6 }: Pick<FlannelHost, 'publicIp' | 'publicIpv6'>): NodeId {
  const text = `flannel host ${publicIp ?? publicIpv6}`;
  return toNodeId(createHash('sha256').update(text).digest('hex').slice(0, 32));
}

function addressOf({ publicIp, publicIpv6 }: FlannelHost, family: 4 | 6): Ip | null {
  return family === 4 ? publicIp : publicIpv6;
}

function nameOf({ publicIp, publicIpv6 }: FlannelHost): string {
  return publicIp ?? publicIpv6 ?? 'an unnamed host';
}

/** Finds two subnets that overlap. Sorted by their base addresses, such subnets are neighbours. */
function firstOverlap(subnets: readonly Cidr[]): readonly [Cidr, Cidr] | null {
  const sorted = [...subnets].sort((a, b) => compareIp(cidrBase(a), cidrBase(b)));
  for (const [place, subnet] of sorted.entries()) {
    const next = sorted[place + 1];
    if (next !== undefined && cidrsOverlap(subnet, next)) return [subnet, next];
  }
  return null;
}

/** Why a dump that can be read cannot be taken over (exit code 2). */
export function unusableDump(
  text: string,
  fix = 'Take the keys of hosts that are gone out of the dump; of two leases the one in its subnet.env counts.',
): Refusal {
  return refuse('flannel-dump-unusable', EXIT.usage, text, fix);
}

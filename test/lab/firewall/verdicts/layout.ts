/** The bridges and containers of the compared host, and the machines around it. Both sides have the same addresses. Pure. */
import { type Cidr, cidrFamily, toCidr } from '../../../../src/lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, toIp } from '../../../../src/lib/net/ip.ts';
import type { IptablesVariant } from '../../../support/lab/lab-firewall.ts';

export interface Layout {
  readonly name: string;
  /** The Docker network that has the host's subnet. Only `bridge` is protected by drops in `raw`. */
  readonly ownNetwork: 'bridge' | 'tsflannel';
  readonly hasNamedNetworks: boolean;
  /** Whether a Compose network has addresses of the cluster's network. */
  readonly hasOverlap: boolean;
  /** Whether `raw` has drops for a container of the Compose network, and for a port on 127.0.0.1, from the start. */
  readonly hasOtherDrops: boolean;
  readonly turnsForwardingOn: 'docker' | 'agent';
  readonly variant: IptablesVariant;
  /** The only path between the two members. */
  readonly path: 'direct' | 'vxlan';
}

export type NetworkRole = 'own' | 'compose' | 'overlap' | 'front' | 'back';

export interface Endpoint {
  readonly name: string;
  readonly addresses: readonly Ip[];
  /** The interface through which it sends: a container's name, `peer` or `external`. Null if it does not send. */
  readonly link: string | null;
}

export interface LocalContainer extends Endpoint {
  readonly link: string;
  readonly network: NetworkRole;
  readonly mac: string;
}

export const NETWORKS: readonly Cidr[] = cidrs('10.5.0.0/16', 'fd05::/48');
export const PEER_SUBNETS: readonly Cidr[] = cidrs('10.5.2.0/24', 'fd05:0:0:2::/64');
export const SUBNETS: Readonly<Record<NetworkRole, readonly Cidr[]>> = {
  own: cidrs('10.5.1.0/24', 'fd05:0:0:1::/64'),
  compose: cidrs('172.18.0.0/16', 'fd18::/64'),
  overlap: cidrs('10.5.200.0/24', 'fd05:0:0:c8::/64'),
  front: cidrs('10.6.0.0/16'),
  back: cidrs('10.7.1.0/24'),
};
export const NAMED_NETWORKS: readonly NetworkRole[] = ['front', 'back'];

/** The compared host has this address on its card and on all bridges. */
export const HOST_MAC = '02:00:00:00:00:0a';
export const PEER_MAC = '02:00:00:00:00:0b';
export const EXTERNAL_MAC = '02:00:00:00:00:0c';

export const HOST: Endpoint = endpoint('host', null, '10.99.1.11', '2001:db8:1::11');
export const MEMBER: Endpoint = endpoint('member', 'peer', '10.99.1.12', '2001:db8:1::12');
/** It is also the host's default gateway. */
export const EXTERNAL: Endpoint = endpoint('external', 'external', '10.99.1.99', '2001:db8:1::99');
export const REMOTE: Endpoint = endpoint('remote', 'peer', '10.5.2.2', 'fd05:0:0:2::2');
export const REMOTE_FRONT: Endpoint = endpoint('remote-front', 'peer', '10.6.2.2');
export const REMOTE_BACK: Endpoint = endpoint('remote-back', 'peer', '10.7.1.34');
export const LOOPBACK: Endpoint = endpoint('loopback', null, '127.0.0.1');
export const GATEWAY: Endpoint = endpoint('gateway', null, '10.5.1.1', 'fd05:0:0:1::1');
export const UNLEASED: Endpoint = endpoint('unleased', null, '10.5.3.2', 'fd05:0:0:3::2');
/** Addresses in slices that no host holds. Each differs from the peer's slice in one bit, the lowest or the highest. */
export const UNHELD: readonly Endpoint[] = [
  endpoint('next-front', null, '10.6.3.2'),
  endpoint('far-front', null, '10.6.130.2'),
  endpoint('next-back', null, '10.7.1.50'),
  endpoint('far-back', null, '10.7.1.162'),
];

/** It publishes TCP port 80 on all of the host's addresses, and in some layouts 81 on 127.0.0.1. */
export const WEB: LocalContainer = container('web', 'own', 1, '10.5.1.2', 'fd05:0:0:1::2');
/** Its address is in the upper half of the subnet, for which the agent has separate rules. */
export const LATE: LocalContainer = container('late', 'own', 2, '10.5.1.130', 'fd05:0:0:1::82');
export const COMPOSED: LocalContainer = container('composed', 'compose', 3, '172.18.0.2', 'fd18::2');
export const REPLICA: LocalContainer = container('replica', 'front', 4, '10.6.1.3');
const CONTAINERS: readonly LocalContainer[] = [
  WEB,
  LATE,
  COMPOSED,
  REPLICA,
  container('overlapping', 'overlap', 5, '10.5.200.2', 'fd05:0:0:c8::2'),
  container('front', 'front', 6, '10.6.1.2'),
  container('back', 'back', 7, '10.7.1.18'),
];

/** Containers that only start and stop. They send and receive nothing. */
export const JOBS: readonly LocalContainer[] = [
  container('job-1', 'compose', 8, '172.18.0.11', 'fd18::11'),
  container('job-2', 'own', 9, '10.5.1.12', 'fd05:0:0:1::12'),
  // It stands for five containers, whose drops make the tunnel bypass worthwhile.
  container('job-3', 'compose', 10, ...[13, 14, 15, 16, 17].flatMap((n) => [`172.18.0.${n}`, `fd18::${n}`])),
];

export function networksOf({ hasOverlap, hasNamedNetworks }: Layout): readonly NetworkRole[] {
  return [
    'own',
    'compose',
    ...(hasOverlap ? ['overlap' as const] : []),
    ...(hasNamedNetworks ? NAMED_NETWORKS : []),
  ];
}

/** The containers that have a link, whether or not Docker knows them yet. */
export function containersOf(layout: Layout): readonly LocalContainer[] {
  return CONTAINERS.filter(({ network }) => networksOf(layout).includes(network));
}

export function addressIn({ addresses }: Endpoint, family: Family): Ip | undefined {
  return addresses.find((address) => ipFamily(address) === family);
}

export function rangeIn(ranges: readonly Cidr[], family: Family): Cidr | undefined {
  return ranges.find((range) => cidrFamily(range) === family);
}

export function endpoint(name: string, link: string | null, ...addresses: readonly string[]): Endpoint {
  return { name, link, addresses: addresses.map(toIp) };
}

function container(
  name: string,
  network: NetworkRole,
  number: number,
  ...addresses: readonly string[]
): LocalContainer {
  const mac = `02:00:00:00:01:${number.toString(16).padStart(2, '0')}`;
  return { ...endpoint(name, name, ...addresses), link: name, network, mac };
}

function cidrs(...texts: readonly string[]): readonly Cidr[] {
  return texts.map(toCidr);
}

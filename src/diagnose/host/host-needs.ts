/** Derives what the container network needs of this host's settings, for the agent and for `doctor`. Pure. */
import type { Problem } from '../../api/status.ts';
import { type LeaseSnapshot, ownSubnets } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { isNetworkBridge } from '../../dataplane/firewall/rules/networks/bridge-filter.ts';
import type { HostInterface } from '../../dataplane/interface/interface-selection.ts';
import { bridgeRanges, hasPorts, type Interfaces } from '../../lib/net/bridges.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import { uplinksOf } from '../../lib/net/uplinks.ts';
import type { VxlanDevice } from '../../linux/desired-state.ts';
import { DEFAULT_DEVICE } from '../../runtime/names.ts';
import { type InboundTraffic, inboundTrafficOf } from './inbound-traffic.ts';

/** A VXLAN device of the container network, with the MAC that the lease announces. */
interface NeededDevice {
  readonly name: string;
  readonly mac: Mac;
  readonly family: Family;
}

/** What the container network needs of this host. */
export interface HostNeeds {
  /** The interface for traffic between hosts. */
  readonly iface: string;
  readonly uplinks?: readonly string[];
  readonly areUplinksAssumed?: true;
  readonly devices: readonly NeededDevice[];
  readonly inbound: readonly InboundTraffic[];
  /** The interfaces through which IPv4 traffic is currently routed to peers. */
  readonly peerIfaces?: readonly string[];
  /** The cluster's bridges that have containers. */
  readonly bridges?: readonly string[];
  /** True if docker0 has this host's subnet. */
  readonly usesDocker0?: boolean;
  /** True while the agent has to restore a route or rule again and again. */
  readonly isContested?: boolean;
  readonly ipv4: boolean;
  readonly ipv6: boolean;
}

interface HostFacts extends Pick<HostNeeds, 'peerIfaces'> {
  readonly snapshot: LeaseSnapshot<NetworkConfig> | null;
  readonly host: HostInterface | null;
  /** The port of this host's agent; 0 if the agents do not connect to each other. */
  readonly port: number;
  /** The addresses of `init --peers`. */
  readonly initPeers: readonly Ip[];
  readonly devices?: readonly VxlanDevice[];
  readonly interfaces?: Interfaces;
  /** What the data plane reports. */
  readonly problems?: readonly Problem[];
}

/**
 * What the network needs of this host. Null without a lease or an interface, and with the alloc backend,
 * which sets up nothing.
 */
export function hostNeeds(facts: HostFacts): HostNeeds | null {
  const { snapshot, host, port, initPeers, devices = [], peerIfaces = [], problems = [] } = facts;
  if (host === null || snapshot?.own == null || snapshot.config.Backend.Type === 'alloc') return null;

  const { interfaces = { links: [], addresses: [] } } = facts;
  const { iface, uplinks, areUplinksAssumed } = host;
  const subnets = ownSubnets(snapshot);
  return {
    iface,
    ...(uplinks && { uplinks }),
    ...(areUplinksAssumed && { areUplinksAssumed }),
    devices: devices.map(({ name, mac, local }) => ({ name, mac, family: ipFamily(local) })),
    inbound: inboundTrafficOf(snapshot, host, port, initPeers),
    peerIfaces: [...new Set(peerIfaces)],
    bridges: bridgesInUse(interfaces, subnets),
    usesDocker0: bridgeRanges(interfaces, subnets).some(({ bridge }) => bridge === DEFAULT_DEVICE),
    isContested: problems.some(({ code }) => code === 'contested'),
    ipv4: snapshot.config.EnableIPv4,
    ipv6: snapshot.config.EnableIPv6,
  };
}

/** The bridges of this host's subnets and of named networks that have containers. */
export function bridgesInUse(interfaces: Interfaces, subnets: readonly Cidr[]): readonly string[] {
  const shared = bridgeRanges(interfaces, subnets).map(({ bridge }) => bridge);
  const named = interfaces.links.map(({ name }) => name).filter(isNetworkBridge);
  return [...new Set([...shared, ...named])].filter((bridge) => hasPorts(interfaces, bridge));
}

/** The interfaces that carry the containers' IPv4 packets. */
export function ipv4Ifaces(needs: HostNeeds): readonly string[] {
  if (!needs.ipv4) return [];
  return [...uplinksOf(needs), ...needs.devices.filter(({ family }) => family === 4).map(({ name }) => name)];
}

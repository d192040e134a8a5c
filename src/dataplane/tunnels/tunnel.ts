/**
 * The tunnel of a network: what the rest of tsflannel needs to know of it, whichever protocol it speaks. A network has
 * at most one tunnel, so that an encrypted network has no device that could carry clear text. Pure.
 */
import type { TunnelKind } from '../../api/path-kinds.ts';
import type { PathStatus, PeerStatus } from '../../api/status.ts';
import type { Lease, LeaseSide } from '../../cluster/state/leases/lease.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Family, Ip } from '../../lib/net/ip.ts';
import type { DesiredState, Route, WireguardDevice } from '../../linux/desired-state.ts';
import type { FirewallTunnel, PeerSource } from '../firewall/rules/config.ts';
import type { HostInterface } from '../interface/interface-selection.ts';

export interface Tunnel {
  readonly kind: TunnelKind;
  /** The name of the protocol in messages. */
  readonly name: string;
  /** The UDP port of the outer packets, which has to be open between the hosts. */
  readonly port: number;
  readonly isEncrypted: boolean;
  /** True if no packet may bypass the tunnel, not even to a peer on the same L2. */
  readonly isMandatory: boolean;
  /** The name of the device that carries packets of this family. */
  device(family: Family): string;
  /** The address family of the outer packets that carry packets of this family. */
  outerFamily(family: Family): Family;
  /** The bytes that the tunnel adds to a packet of this family. */
  overhead(family: Family): number;
  /** The longest packet that fits through the tunnel between links with these MTUs. */
  mtu(family: Family, ownMtu: number, peerMtu: number): number;
  /** Where the tunnel to a peer ends, or else what the peer's lease lacks, as a clause for users. */
  endpoint(peer: Lease, side: LeaseSide): Endpoint | { readonly missing: string };
  /** The devices and their entries that the kernel needs. */
  kernelState(input: TunnelInput): TunnelState;
  /** What the firewall has to know of the tunnel. */
  firewall(family: Family): FirewallTunnel;
  /**
   * The interface and source MAC with which a peer's packets leave the tunnel; null if the peer cannot send through
   * it.
   */
  source(side: LeaseSide): PeerSource | null;
  /** The fields that describe the tunnel to a peer in `status --json`. */
  statusFields(peer: Lease, path: PathStatus): Pick<PeerStatus, TunnelKind>;
}

/** The far end of a path. When it changes, earlier probe results no longer apply. */
export interface Endpoint {
  /** The peer's address: the next hop of a direct route, or the destination of a tunnel's outer packets. */
  readonly via: Ip;
  /** The peer's key, if the tunnel authenticates it. */
  readonly publicKey?: string;
}

export interface TunnelInput {
  readonly own: Lease;
  readonly host: HostInterface;
  /** This host's key pair, whose public key is in its lease; null if there is none. */
  readonly keyPair: WireguardDevice['keyPair'];
  readonly peers: readonly Lease[];
  /** The subnets of those peers to which the tunnel is a possible path, whether in use or only probed. */
  readonly reachable: readonly LeaseSide[];
  /** The slices of named networks that are routed to each peer, by the peer's subnet. */
  readonly slices: ReadonlyMap<Cidr, readonly Cidr[]>;
  /** The address families in which the firewall cannot keep non-members out of the tunnel. */
  readonly unfiltered: readonly Family[];
}

export interface TunnelState extends Pick<DesiredState, 'devices' | 'wireguard' | 'neighbours' | 'fdb'> {
  /** The next hop for each reachable subnet. */
  readonly hops: ReadonlyMap<Cidr, Hop>;
}

/** The next hop of the routes that take one path to a peer. */
export interface Hop extends Pick<Route, 'via' | 'iface' | 'onlink'> {
  /** The MTU of `iface`. */
  readonly deviceMtu: number;
}

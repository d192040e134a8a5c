/**
 * Lists the paths to a peer's subnet and says which of them are possible, before any probe. The configuration says which
 * paths are wanted, the kernel's route lookup says whether the peer is on our L2, and the peer's lease says whether the
 * peer has a tunnel. Pure.
 */

import { type ByKind, type PathKind, TUNNEL_KINDS, type TunnelKind } from '../../api/path-kinds.ts';
import type { Lease, LeaseSide } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { IPV6_MTU_MIN } from '../../config/limits.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Link } from '../../lib/net/link.ts';
import type { Route } from '../../linux/desired-state.ts';
import { PROBE_ROUTING, type ProbeRouting } from '../../linux/probes/probe-routing.ts';
import { relayOverhead } from '../tunnels/relay-address.ts';
import type { Endpoint, Tunnel } from '../tunnels/tunnel.ts';
import { type LocalAddresses, lacksLocalProof, nextHop } from './next-hop.ts';

interface PathTraits {
  /** What messages call the path, after "the". */
  readonly name: string;
  /** How the path's probes are routed. Two path kinds may use the same routing only if no peer has both kinds. */
  readonly probes: ProbeRouting;
}

export const PATH_TRAITS: Readonly<Record<PathKind, PathTraits>> = {
  direct: { name: 'direct path', probes: PROBE_ROUTING.direct },
  vxlan: { name: 'tunnel', probes: PROBE_ROUTING.tunnel },
  wireguard: { name: 'tunnel', probes: PROBE_ROUTING.tunnel },
};

/** Whether the route lookup leads to the peer's public address without a router, and if not, why. */
export type DirectLookup =
  | { readonly direct: true }
  | {
      readonly direct: false;
      readonly reason: string;
      /** True if the address is not the peer's: this host has it itself, or it is a placeholder. No tunnel works either. */
      readonly isUnusable?: true;
      /** True if this host has no route to the address. */
      readonly isUnrouted?: true;
    };

/** How packets would take a path, or why they cannot. */
export type PathSetup = PossiblePath | ImpossiblePath;

interface PossiblePath extends Endpoint {
  readonly kind: PathKind;
  readonly possible: true;
  /** The longest packet that the links of both hosts allow. */
  readonly mtu: number;
}

interface ImpossiblePath {
  readonly kind: PathKind;
  readonly possible: false;
  /** Whether the configuration asks for this path. If not, users are not told that it is missing. */
  readonly wanted: boolean;
  /** Why the path is not possible, as a clause for users. */
  readonly reason: string;
}

/** The key of one path to one subnet of a peer. */
export type PathId = `${Cidr} ${PathKind}`;

/** One subnet of a peer, and the paths to it. */
export interface PathTarget {
  readonly subnet: Cidr;
  /** At most one path of each kind, in the order of `PATH_KINDS`. */
  readonly paths: readonly PathSetup[];
}

/**
 * The path that a route already takes when this process first sees the peer. The route was created by an earlier
 * process, or by flannel if this host is taken over from it.
 */
export interface InheritedPath {
  /** The route's path; null if there is no route. */
  readonly kind: PathKind | null;
  /** The route's MTU; null if it has none of its own. */
  readonly mtu: number | null;
  /** True if the earlier process has found that the direct path passes only pings. */
  readonly isDirectRuledOut?: boolean;
}

/** The selected path and the MTUs for one subnet of a peer, from which `render` computes the routes. */
export interface SelectedPath {
  /** The path that containers' packets take; null if none is possible. */
  readonly kind: PathKind | null;
  /** The longest packet on each possible path, selected or only probed. */
  readonly mtus: ByKind<number>;
  /** True while a new peer uses this path as a stopgap, until a preferred path replies to its first probe. */
  readonly isProvisional?: boolean;
}

/** How peers are reached other than at their public addresses: at a local address, or through a relay. */
export interface Reach {
  readonly localAddresses: LocalAddresses;
  /** The relay that the tunnel to a peer leads through. */
  readonly relays: ReadonlyMap<NodeId, Lease>;
}

export const PUBLIC_REACH: Reach = { localAddresses: new Map(), relays: new Map() };

/** What decides the paths to one subnet of a peer. */
export interface PathInput {
  readonly config: NetworkConfig;
  /** The tunnel of `config`. */
  readonly tunnel: Tunnel | null;
  /** The MTU of this host's link. */
  readonly linkMtu: number;
  readonly peer: Lease;
  readonly side: LeaseSide;
  /** Whether the peer is on this host's L2; undefined until the route to it has been looked up. */
  readonly lookup: DirectLookup | undefined;
  readonly reach?: Reach;
}

/** WireGuard pads packets to a multiple of this many bytes. */
const WIREGUARD_PADDING = 16;
const ALLOC = 'the alloc backend sets up no paths';

/** The functions that compute a peer's paths, in the order of `PATH_KINDS`. All tunnel kinds share one function. */
const SETUPS: Readonly<Record<Exclude<PathKind, TunnelKind> | 'tunnel', (input: PathInput) => PathSetup>> = {
  direct: directPath,
  tunnel: tunnelPath,
};

export function pathTarget(input: PathInput): PathTarget {
  return { subnet: input.side.subnet, paths: Object.values(SETUPS).map((setup) => setup(input)) };
}

function directPath({
  config: { Backend: backend },
  tunnel,
  linkMtu,
  peer,
  side,
  lookup,
  reach: { localAddresses } = PUBLIC_REACH,
}: PathInput): PathSetup {
  const kind = 'direct';
  if (backend.Type === 'alloc') return unwanted(kind, ALLOC);
  if (tunnel?.isMandatory) return unwanted(kind, 'the network configuration encrypts every packet');
  if (backend.Type === 'vxlan' && !backend.DirectRouting)
    return unwanted(kind, 'the network configuration sends every packet through the tunnel');
  if (lacksLocalProof(peer, localAddresses))
    return impossible(kind, 'the peer is behind NAT, and has not responded at a local address');
  if (!lookup?.direct)
    return impossible(kind, lookup?.reason ?? 'the route to the peer has not been looked up yet');
  return {
    kind,
    possible: true,
    via: nextHop(side, localAddresses),
    mtu: Math.min(linkMtu, peer.attributes.linkMtu),
  };
}

function tunnelPath({ config, tunnel, linkMtu, peer, side, lookup, reach }: PathInput): PathSetup {
  // A network without a tunnel lists the default one, so that `status` can say why there is none.
  if (config.Backend.Type === 'alloc') return unwanted('vxlan', ALLOC);
  if (tunnel === null)
    return unwanted('vxlan', 'the network configuration allows no tunnel ("Fallback": "none")');
  const { kind } = tunnel;
  if (lookup?.direct === false && lookup.isUnusable) return impossible(kind, lookup.reason);
  const endpoint = tunnel.endpoint(peer, side);
  if ('missing' in endpoint) return impossible(kind, endpoint.missing);
  const relay = reach?.relays.get(peer.nodeId);
  const farMtu = Math.min(peer.attributes.linkMtu, (relay ?? peer).attributes.linkMtu);
  const mtu = tunnel.mtu(side.family, linkMtu, farMtu);
  return { kind, possible: true, mtu: relay ? relayedMtu(mtu, relay, side) : mtu, ...endpoint };
}

/**
 * The MTU of a relayed path: the longest packet that, padded and encrypted, fits through the tunnels to and from the
 * relay. `legMtu` is the MTU of those tunnels. Longer packets are fragmented.
 */
function relayedMtu(legMtu: number, relay: Lease, { family }: LeaseSide): number {
  const room = legMtu - relayOverhead(relay);
  return Math.max(room - (room % WIREGUARD_PADDING), family === 6 ? Math.min(legMtu, IPV6_MTU_MIN) : 0);
}

function impossible(kind: PathKind, reason: string): PathSetup {
  return { kind, possible: false, wanted: true, reason };
}

function unwanted(kind: PathKind, reason: string): PathSetup {
  return { kind, possible: false, wanted: false, reason };
}

/** The kind of path that a kernel route takes. Tunnel path kinds are named after the kernel's link types. */
export function kindOfRoute({ iface }: Pick<Route, 'iface'>, links: readonly Link[]): PathKind {
  const link = links.find(({ name }) => name === iface);
  return TUNNEL_KINDS.find((kind) => kind === link?.kind) ?? 'direct';
}

/**
 * Works out which paths to a peer's subnet are possible at all, before any probe. The configuration says which paths
 * are wanted, the kernel's route lookup says whether the peer is on our L2, and the peer's lease says whether the peer
 * has a tunnel. Pure.
 */

import type { LeaseSide } from '../../cluster/state/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { WireguardPeer } from '../../linux/desired-state.ts';

/**
 * There are two paths to each subnet of a peer, and the kind names one of them: `direct` is a route through the L2 that both
 * hosts share, `tunnel` a route through vxlan or WireGuard.
 */
export type PathKind = 'direct' | 'tunnel';
export const PATH_KINDS: readonly PathKind[] = ['direct', 'tunnel'];
export const OTHER_KIND: Readonly<Record<PathKind, PathKind>> = { direct: 'tunnel', tunnel: 'direct' };

/** Whether the route lookup leads to the peer's public address without a router, and if not, why. */
export type DirectLookup =
  | { readonly direct: true }
  | {
      readonly direct: false;
      readonly reason: string;
      /** True if the address is not the peer's: this host has it itself, or it is a placeholder. No tunnel works either. */
      readonly isUnusable?: true;
    };

/** How packets would take a path, or why they cannot. */
export type PathSetup =
  | {
      readonly possible: true;
      /** The peer's public address: next hop of a direct route, destination of the tunnel's outer packets. */
      readonly via: Ip;
      /** The peer's key, for a WireGuard tunnel. With another key the path has to be proven anew. */
      readonly publicKey?: string;
      /** The longest packet that the links of both hosts allow. */
      readonly mtu: number;
    }
  | {
      readonly possible: false;
      /** False if the configuration rules this path out; users are then not told that it is missing. */
      readonly wanted: boolean;
      /** Why the path is not possible, as a part of a sentence for users. */
      readonly reason: string;
    };

/** One subnet of a peer with the setup of both paths to it. */
export interface PathTarget {
  readonly subnet: Cidr;
  readonly direct: PathSetup;
  readonly tunnel: PathSetup;
}

/** The longest packet that the links of both hosts allow on each path. */
export type LinkMtus = Readonly<Record<PathKind, number>>;

/**
 * The path that a route already takes when this process first sees the peer. The route was made by an earlier process, or
 * by flannel if this host is taken over from it.
 */
export interface InheritedPath {
  readonly kind: PathKind;
  /** The route's MTU; null if it has none of its own. */
  readonly mtu: number | null;
}

/** The selected path and the MTUs for one subnet of a peer, from which `render` makes the routes. */
export interface SelectedPath {
  /** The path that containers' packets take; null if none is possible. */
  readonly kind: PathKind | null;
  /** The longest packet on each path, selected or only probed; null if the path is not possible. */
  readonly mtus: Readonly<Record<PathKind, number | null>>;
  /** True while a new peer uses the tunnel as a stopgap, until the direct path answers its first probe. */
  readonly isProvisional?: boolean;
}

/**
 * The setup of both paths to one subnet of a peer. `lookup` is undefined until the route lookup has answered, and
 * `wireguard` is null for a peer without a key.
 */
export function pathTarget(
  config: NetworkConfig,
  { subnet, publicIp, vxlan }: LeaseSide,
  lookup: DirectLookup | undefined,
  mtus: LinkMtus,
  wireguard: WireguardPeer | null = null,
): PathTarget {
  const { Backend: backend } = config;
  if (backend.Type === 'alloc') {
    const none = unwanted('the alloc backend sets up no paths');
    return { subnet, direct: none, tunnel: none };
  }
  const route: DirectLookup = lookup ?? {
    direct: false,
    reason: 'the route to the peer is not looked up yet',
  };

  function direct(): PathSetup {
    if (config.Encryption === 'wireguard') return unwanted('the network configuration encrypts every packet');
    if (backend.Type === 'vxlan' && !backend.DirectRouting)
      return unwanted('the network configuration sends every packet through the tunnel');
    return route.direct ? { possible: true, via: publicIp, mtu: mtus.direct } : impossible(route.reason);
  }

  function tunnel(): PathSetup {
    if (!config.Encryption && backend.Type === 'host-gw' && backend.Fallback === 'none')
      return unwanted('the network configuration allows no tunnel ("Fallback": "none")');
    if (!route.direct && route.isUnusable) return impossible(route.reason);
    const mtu = mtus.tunnel;
    if (!config.Encryption)
      return vxlan === null
        ? impossible('the peer has no vxlan device')
        : { possible: true, via: publicIp, mtu };
    if (wireguard === null) return impossible('the peer has not announced a WireGuard key');
    return { possible: true, via: wireguard.endpoint.ip, publicKey: wireguard.publicKey, mtu };
  }

  return { subnet, direct: direct(), tunnel: tunnel() };
}

function impossible(reason: string): PathSetup {
  return { possible: false, wanted: true, reason };
}

function unwanted(reason: string): PathSetup {
  return { possible: false, wanted: false, reason };
}

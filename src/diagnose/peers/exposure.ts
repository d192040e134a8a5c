/** Tells whether container traffic leaves private networks without encryption. Pure. */

import type { NodeStatus, PeerStatus } from '../../api/status.ts';
import { isPathUp } from '../../api/status.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import { isPublic } from '../../lib/net/public-path.ts';

const VPN_KINDS: readonly (string | null)[] = ['tun', 'wireguard', 'xfrm', 'vti', 'vti6', 'ovpn', 'ovpn-dco'];

export function isVpn(link: Link | undefined): boolean {
  return link !== undefined && VPN_KINDS.includes(link.kind);
}

/**
 * Whether traffic to a peer uses public addresses in clear text. False if the network is encrypted, runs over
 * a VPN, or its configuration accepts the risk.
 */
export function isTrafficExposed(
  config: NetworkConfig,
  uplink: Link | undefined,
  own: NodeStatus,
  peers: readonly PeerStatus[],
): boolean {
  if (isAccepted(config, uplink)) return false;
  return peers.some(({ path, publicIp, publicIpv6, direct }) => {
    // Global IPv6 addresses are normal on a private LAN, so they count only where no direct path is possible.
    const ipv6 = direct?.state === 'impossible' && publicIpv6 ? [own.publicIpv6, publicIpv6] : [];
    return isPathUp(path) && [...(publicIp ? [own.publicIp, publicIp] : []), ...ipv6].some(isPublic);
  });
}

/** Like `isTrafficExposed` before any path is up, from the IPv4 addresses of this host and its peers. */
export function willBeExposed(
  config: NetworkConfig,
  uplink: Link | undefined,
  hosts: readonly (Ip | null)[],
): boolean {
  return config.Backend.Type !== 'alloc' && !isAccepted(config, uplink) && hosts.some(isPublic);
}

function isAccepted({ Encryption, AllowUnencrypted }: NetworkConfig, uplink: Link | undefined): boolean {
  return Encryption !== undefined || AllowUnencrypted === true || isVpn(uplink);
}

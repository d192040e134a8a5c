/** The endpoints that follow from the leases alone, and the kind of any endpoint. Pure. */
import { ENDPOINT_KINDS, type EndpointKind } from '../../api/status.ts';
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { WireguardConfig } from '../../config/encryption.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { inSamePrivateRange } from '../../lib/net/private-ranges.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';

/** Where a host may be reached without a relay. */
export interface DirectEndpoints {
  /** The public address with WireGuard's port. A NAT router may use another port. */
  readonly announced: UdpEndpoint;
  /**
   * The address on the peer's interface; null if that is its public address, or if this host cannot be on the peer's
   * local network.
   */
  readonly local: UdpEndpoint | null;
  /** True if both hosts have the same public address, so that `local` probably works. */
  readonly sharesRouter: boolean;
}

/** The direct endpoints of `peer` for the holder of `own`; null if the peer has no address in WireGuard's family. */
export function directEndpoints(config: WireguardConfig, own: Lease, peer: Lease): DirectEndpoints | null {
  const port = config.ListenPort;
  const ip = publicAddress(config, peer);
  if (ip === null) return null;
  const sharesRouter = ip === publicAddress(config, own);
  const [ours, theirs] = [localAddress(config, own), localAddress(config, peer)];
  const isPlausible =
    ours !== null &&
    theirs !== null &&
    theirs !== ip &&
    theirs !== ours &&
    (sharesRouter || inSamePrivateRange(ours, theirs));
  return { announced: { ip, port }, local: isPlausible ? { ip: theirs, port } : null, sharesRouter };
}

function publicAddress({ Mode }: WireguardConfig, { attributes }: Lease): Ip | null {
  return Mode === 'ipv4' ? attributes.publicIp : attributes.publicIpv6;
}

/** The address on a host's interface. For IPv6 this is the public address, because leases record no other. */
export function localAddress(config: WireguardConfig, lease: Lease): Ip | null {
  return (config.Mode === 'ipv4' ? lease.attributes.interfaceIp : null) ?? publicAddress(config, lease);
}

/** Orders kinds of endpoint, the best first. */
export function compareKinds(a: EndpointKind, b: EndpointKind): number {
  return ENDPOINT_KINDS.indexOf(a) - ENDPOINT_KINDS.indexOf(b);
}

export function isSameEndpoint(a: UdpEndpoint | null, b: UdpEndpoint | null): boolean {
  return a?.ip === b?.ip && a?.port === b?.port;
}

/** The endpoints in their order, without nulls and repetitions. */
export function distinct(endpoints: readonly (UdpEndpoint | null)[]): readonly UdpEndpoint[] {
  const found: UdpEndpoint[] = [];
  for (const endpoint of endpoints)
    if (endpoint !== null && !found.some((other) => isSameEndpoint(other, endpoint))) found.push(endpoint);
  return found;
}

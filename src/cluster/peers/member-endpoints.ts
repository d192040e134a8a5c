/**
 * Chooses the addresses at which to call another agent: its public address, and its local address if this host may be
 * in the same network. A wrong guess costs only time, because certificates identify the host that responds. Pure.
 */
import type { Endpoint } from '../../../raft/index.ts';
import { cidrContains, cidrOf, toCidr } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { inSamePrivateRange } from '../../lib/net/private-ranges.ts';
import { isPlaceholder } from '../state/members/address-claims.ts';
import type { Location } from '../state/members/member.ts';

/**
 * The range of home networks. Nearly every home uses it, so two similar addresses in it do not suggest a
 * common network.
 */
const HOME_RANGE = toCidr('192.168.0.0/16');
/** The usual prefix length of a cloud network. */
const SITE_LENGTH = { 4: 16, 6: 48 } as const;

/** The endpoints of `peer`, the most promising first, for a host at `own`. */
export function endpointsFrom(own: Location | undefined, peer: Location): readonly Endpoint[] {
  const { address, localAddress, port } = peer;
  const outer = isPlaceholder(address) ? [] : [{ host: address, port }];
  if (own === undefined || localAddress === undefined) return outer;
  const inner = { host: localAddress, port };
  const ownLocal = own.localAddress ?? own.address;
  // Behind the same public address, try the peer's local address first, unless this host has it too: two homes behind
  // one carrier-grade NAT may share both the public and the local address.
  if (own.address === address && ownLocal !== localAddress) return [inner, ...outer];
  if (!mayBeNeighbours(ownLocal, localAddress)) return outer;
  const site = cidrOf(ownLocal, SITE_LENGTH[ipFamily(ownLocal)]);
  const isLikely = cidrContains(site, localAddress) && !cidrContains(HOME_RANGE, localAddress);
  return isLikely ? [inner, ...outer] : [...outer, inner];
}

/**
 * The endpoints at which to call voters without consulting member records: the public endpoints first, then the local
 * addresses that are in the same private range as one of `ownAddresses`.
 */
export function knownEndpoints(
  voters: readonly { readonly endpoint: Endpoint; readonly localAddress?: Ip | undefined }[],
  ownAddresses: readonly (Ip | null | undefined)[],
): readonly Endpoint[] {
  const inner = voters.flatMap(({ endpoint: { port }, localAddress }) =>
    localAddress !== undefined &&
    ownAddresses.some((own) => own != null && mayBeNeighbours(own, localAddress))
      ? [{ host: localAddress, port }]
      : [],
  );
  return [...voters.map(({ endpoint }) => endpoint), ...inner];
}

function mayBeNeighbours(a: Ip, b: Ip): boolean {
  return a !== b && inSamePrivateRange(a, b);
}

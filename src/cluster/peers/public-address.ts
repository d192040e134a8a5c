/**
 * Decides whether a host is behind NAT, and at which public address, from the source addresses that other members see.
 * Pure.
 *
 * Members disagree: a neighbour sees the local address, a remote voter the router's, and any of them may be disconnected.
 * So the recorded address changes only on evidence against it, never for lack of evidence.
 */
import { groupBy } from '../../lib/collections/group-by.ts';
import { compareIp, type Ip } from '../../lib/net/ip.ts';
import { inSamePrivateRange, isPrivate } from '../../lib/net/private-ranges.ts';
import type { Location } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import type { ClusterState } from '../state/state.ts';

/** The address at which a connected member sees this host. */
export interface ObservedAddress {
  /** The location of that member. */
  readonly observer: Location;
  readonly address: Ip;
  /** True if NAT has translated the address; false if it is on one of this host's interfaces. */
  readonly isTranslated: boolean;
}

export interface Evidence {
  readonly recorded: Location;
  /** The address on the host's interface now. */
  readonly local: Ip;
  readonly observedAddresses: readonly ObservedAddress[];
  readonly isEncrypted: boolean;
  /** Whether other members may depend on this host's private address; see `isNeededAtLocalAddress`. */
  readonly isNeededLocally: boolean;
}

/** The public address of the host; null if it is not behind NAT. */
export function natAddress(evidence: Evidence): Ip | null {
  const { recorded, local, observedAddresses, isEncrypted, isNeededLocally } = evidence;
  const known = recorded.behindNat ? recorded.address : null;
  const isMoved = hasNewLocalAddress(recorded, local);
  const translated = observedAddresses.filter((one) => one.isTranslated).map(({ address }) => address);
  const direct = observedAddresses.filter((one) => !one.isTranslated).map(({ observer }) => observer);
  // The most often seen address comes first, so that one member cannot overrule several.
  const seen = groupBy(translated, (ip) => ip);
  const count = (ip: Ip | undefined): number => (ip === undefined ? 0 : (seen.get(ip)?.length ?? 0));
  const ranked = [...seen.keys()].sort((a, b) => count(b) - count(a) || compareIp(a, b));
  const outer = ranked.find((ip) => !isPrivate(ip));
  if (known !== null && count(known) >= Math.max(1, count(outer))) return known;
  // Do not switch to a public address that neighbours may be unable to reach: without encryption, peers use no other.
  if (known === null && !isEncrypted && (direct.length > 0 || (isNeededLocally && !isMoved))) return null;

  if (outer !== undefined && (isPrivate(local) || direct.length === 0)) return outer;
  // A private address is the last resort: it may belong to a router doing hairpin NAT, or to a proxy in front of the
  // observer.
  const inner = ranked.find(isPrivate);
  const hasBetter =
    direct.length > 0 || !isPrivate(local) || (known !== null && !isPrivate(known) && !isMoved);
  if (inner !== undefined && !hasBetter) return inner;

  // An observer inside the same NAT sees no translation either, so it proves nothing.
  const isOutside = ({ address, localAddress }: Location): boolean =>
    localAddress === undefined && (isMoved || !isPrivate(address));
  return direct.some(isOutside) || (isMoved && !isPrivate(local)) ? null : known;
}

/** True if the host's local address differs from the one in its recorded location. */
export function hasNewLocalAddress({ address, localAddress, behindNat }: Location, local: Ip): boolean {
  return (behindNat ? localAddress : address) !== local;
}

/**
 * True if other members may depend on the host's private address: they have addresses in the same private range, and
 * without encryption VXLAN uses only one address for each host.
 */
export function isNeededAtLocalAddress(
  { config, members }: ClusterState,
  nodeId: NodeId,
  local: Ip,
): boolean {
  if (config.Encryption !== undefined) return false;
  return members.values().some((one) => one.nodeId !== nodeId && inSamePrivateRange(one.address, local));
}

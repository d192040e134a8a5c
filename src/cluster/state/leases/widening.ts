/** Finds the `config set` that gives a full network more subnets. Pure. */
import { checkRange, type SubnetRange } from '../../../config/subnet-range.ts';
import {
  type Cidr,
  cidrBase,
  cidrCovers,
  cidrFamily,
  cidrLength,
  cidrOf,
  cidrsOverlap,
  hostCidr,
} from '../../../lib/net/cidr.ts';
import { compareIp } from '../../../lib/net/ip.ts';
import { PRIVATE_RANGES } from '../../../lib/net/private-ranges.ts';
import type { ClusterState } from '../state.ts';

/** The addresses of hosts and named networks, which a wider network must leave out. */
export function occupiedRanges({ members, leases, networks }: ClusterState): readonly Cidr[] {
  const addresses = [
    ...[...members.values()].map(({ address }) => address),
    ...[...leases.values()].flatMap(({ attributes }) => [
      attributes.publicIp,
      attributes.publicIpv6,
      attributes.interfaceIp,
    ]),
  ];
  return [...addresses.filter((ip) => ip != null).map(hostCidr), ...networks.map(({ range }) => range)];
}

/**
 * The advice on how to give a full network more subnets. It prefers the unused part of the network, and then a
 * network of twice the size. Both keep every host's subnet.
 */
export function wideningAdvice(range: SubnetRange, occupied: readonly Cidr[]): string {
  const family = cidrFamily(range.network);
  const prefix = family === 4 ? '' : 'IPv6';
  const whole = checkRange({ ...range, min: undefined, max: undefined }, family);
  const bounds = [
    ...(compareIp(whole.min, range.min) < 0 ? [`${prefix}SubnetMin=${whole.min}`] : []),
    ...(compareIp(range.max, whole.max) < 0 ? [`${prefix}SubnetMax=${whole.max}`] : []),
  ];
  if (bounds.length > 0) return `Widen the range of subnets with ${onVoter(bounds)}.`;

  // A bound moves with a changed network only if it has its default value, so a custom SubnetMin is reset.
  const reset = range.min === whole.min ? [] : [`${prefix}SubnetMin=`];
  const doubled = cidrOf(cidrBase(range.network), Math.max(0, cidrLength(range.network) - 1));
  const isFree =
    PRIVATE_RANGES.some((block) => cidrCovers(block, doubled)) &&
    !occupied.some((other) => cidrsOverlap(other, doubled));
  if (!isFree)
    return `Choose a larger, unused network with ${onVoter([`${prefix}Network=CIDR`, ...reset])}, which moves no host without --yes.`;

  const growsDown = cidrBase(doubled) !== cidrBase(range.network);
  const keys = [`${prefix}Network=${doubled}`, ...(growsDown ? reset : [])];
  return `If nothing else uses ${doubled}, widen the network with ${onVoter(keys)}.`;
}

function onVoter(assignments: readonly string[]): string {
  return `"tsflannel config set ${assignments.join(' ')}" on a voter`;
}

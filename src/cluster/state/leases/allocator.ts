/**
 * Chooses the subnet of one address family that a host gets. Pure, so every replica chooses the same. It
 * takes the first of these that exists:
 *
 * 1. the subnet that the host has, if it still fits the configuration;
 * 2. a subnet that is reserved for the host;
 * 3. a free subnet that the host had before;
 * 4. the lowest subnet that was never used;
 * 5. the subnet that was released the longest ago, or any other free one;
 * 6. the subnet whose owner has been absent the longest, once ABSENT_REUSE_MS is over.
 *
 * Subnets conflict if they overlap, whatever their prefix lengths.
 */
import { exactSubnetCount, rangeHolds, type SubnetRange, subnetSize } from '../../../config/subnet-range.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import {
  type Cidr,
  cidrBase,
  cidrFamily,
  cidrLength,
  cidrOf,
  cidrSize,
  cidrsOverlap,
} from '../../../lib/net/cidr.ts';
import { compareIp, type Family, ipFromBigInt, ipToBigInt } from '../../../lib/net/ip.ts';
import type { NodeId } from '../members/node-id.ts';
import { type ClusterTime, type Lease, subnetOf } from './lease.ts';

/** How long after its expiry the lease of an absent host is protected from being given to another host. */
export const ABSENT_REUSE_MS = 7 * 24 * 3_600_000;

/** The subnets of both address families that are leased, reserved, or were released earlier. */
export interface Holdings {
  readonly leases: ReadonlyMap<Cidr, Lease>;
  readonly reservations: ReadonlyMap<Cidr, NodeId>;
  readonly released: ReadonlyMap<Cidr, ClusterTime>;
}

export interface AllocationRequest {
  /** The range that the subnet has to come from. The range also determines the address family. */
  readonly range: SubnetRange;
  readonly nodeId: NodeId;
  readonly wanted: Cidr | null;
  /** Subnets of both address families that the host had before, best first. */
  readonly previous: readonly Cidr[];
  readonly now: ClusterTime;
}

export type Allocation =
  /** The host has this subnet already. */
  | { readonly kind: 'kept'; readonly subnet: Cidr }
  | { readonly kind: 'free'; readonly subnet: Cidr }
  /** The owner of this lease has been absent too long and loses it. */
  | { readonly kind: 'reused'; readonly subnet: Cidr; readonly lease: Lease }
  | { readonly kind: 'refused'; readonly refusal: UserError };

/** A subnet of the requested family, and the lease that it belongs to. */
interface Held {
  readonly subnet: Cidr;
  readonly lease: Lease;
}

/** The holdings, plus `held`: the leases with a subnet of the requested family. */
interface Pool extends Holdings {
  readonly held: readonly Held[];
}

export function allocate(holdings: Holdings, request: AllocationRequest): Allocation {
  const { range, nodeId, wanted, previous } = request;
  const pool = { ...holdings, held: heldIn(holdings, cidrFamily(range.network)) };

  const kept = ownFitting(pool.held, range, nodeId);
  if (kept !== undefined && (wanted === null || wanted === kept)) return { kind: 'kept', subnet: kept };

  if (wanted !== null) {
    const refusal = kept === undefined ? wantedError(pool, request, wanted) : holdsAnother(kept, wanted);
    return refusal === null ? { kind: 'free', subnet: wanted } : { kind: 'refused', refusal };
  }

  // Choices 2 to 5 of the list at the top of this file.
  const subnet =
    [...reservedFor(holdings, nodeId), ...previous].find((one) => isFree(pool, request, one)) ??
    lowestFree(pool, range, true) ??
    longestReleased(pool, request) ??
    lowestFree(pool, range, false);
  if (subnet !== undefined) return { kind: 'free', subnet };

  const absent = longestAbsent(pool, request);
  if (absent !== undefined) return { kind: 'reused', ...absent };
  return { kind: 'refused', refusal: noFreeSubnet(pool, range) };
}

function heldIn({ leases }: Holdings, family: Family): readonly Held[] {
  const held: Held[] = [];
  for (const lease of leases.values()) {
    const subnet = subnetOf(lease, family);
    if (subnet !== null) held.push({ subnet, lease });
  }
  return held;
}

/**
 * The host's own subnet that fits the range. A draining subnet (one that the host is moving away from) is the
 * last choice; such a subnet can fit again after a config rollback.
 */
function ownFitting(held: readonly Held[], range: SubnetRange, nodeId: NodeId): Cidr | undefined {
  const fitting = held.filter(({ subnet, lease }) => lease.nodeId === nodeId && rangeHolds(range, subnet));
  const current = fitting.find(({ lease }) => lease.state !== 'draining');
  return (current ?? fitting.sort((a, b) => compareCidr(a.subnet, b.subnet))[0])?.subnet;
}

function reservedFor(holdings: Holdings, nodeId: NodeId): readonly Cidr[] {
  const own = [...holdings.reservations].filter(([, owner]) => owner === nodeId);
  return own.map(([subnet]) => subnet).sort(compareCidr);
}

function isFree(pool: Pool, { range, nodeId }: AllocationRequest, subnet: Cidr): boolean {
  return (
    rangeHolds(range, subnet) &&
    holderOver(pool.held, subnet) === undefined &&
    !reservedForOther(pool, nodeId, subnet)
  );
}

function holderOver(held: readonly Held[], subnet: Cidr): Held | undefined {
  return held.find((one) => one.subnet === subnet) ?? held.find((one) => cidrsOverlap(one.subnet, subnet));
}

function reservedForOther(holdings: Holdings, nodeId: NodeId, subnet: Cidr): boolean {
  for (const [reserved, owner] of holdings.reservations)
    if (owner !== nodeId && cidrsOverlap(reserved, subnet)) return true;
  return false;
}

/**
 * The lowest free subnet of the range, found in one pass over the sorted taken subnets. With `neverUsed`,
 * released subnets count as taken.
 */
function lowestFree(pool: Pool, range: SubnetRange, neverUsed: boolean): Cidr | undefined {
  const taken = [
    ...pool.held.map(({ subnet }) => subnet),
    ...pool.reservations.keys(),
    ...(neverUsed ? pool.released.keys() : []),
  ];
  const family = cidrFamily(range.network);
  const blocks = taken
    .filter((subnet) => cidrFamily(subnet) === family)
    .map((subnet) => ({ subnet, start: ipToBigInt(cidrBase(subnet)) }))
    .sort((a, b) => (a.start < b.start ? -1 : a.start > b.start ? 1 : 0));

  const size = subnetSize(range);
  const last = ipToBigInt(range.max);
  let candidate = ipToBigInt(range.min);
  for (const { subnet, start } of blocks) {
    // Move the candidate past each taken subnet that overlaps it. The first branch is a shortcut for the
    // usual case, in which the taken subnet is the candidate itself.
    if (start === candidate && cidrLength(subnet) === range.length) candidate += size;
    else if (start >= candidate + size) break;
    else {
      const end = start + cidrSize(subnet) - 1n;
      if (end >= candidate) candidate = (end / size + 1n) * size;
    }
  }
  return candidate <= last ? cidrOf(ipFromBigInt(family, candidate), range.length) : undefined;
}

function longestReleased(pool: Pool, request: AllocationRequest): Cidr | undefined {
  return [...pool.released]
    .sort(([a, timeA], [b, timeB]) => timeA - timeB || compareCidr(a, b))
    .map(([subnet]) => subnet)
    .find((subnet) => isFree(pool, request, subnet));
}

function longestAbsent(pool: Pool, { range, nodeId, now }: AllocationRequest): Held | undefined {
  return pool.held
    .filter(({ lease }) => lease.state === 'absent' && lease.expiresAt + ABSENT_REUSE_MS <= now)
    .sort((a, b) => a.lease.expiresAt - b.lease.expiresAt || compareCidr(a.subnet, b.subnet))
    .find(({ subnet }) => rangeHolds(range, subnet) && !reservedForOther(pool, nodeId, subnet));
}

function wantedError(pool: Pool, { range, nodeId }: AllocationRequest, wanted: Cidr): UserError | null {
  const another = 'Choose another subnet, or omit it to get a free one.';
  if (!rangeHolds(range, wanted))
    return userError('subnet-out-of-range', EXIT.usage, outOfRange(range, wanted), another);

  const holder = holderOver(pool.held, wanted);
  if (holder !== undefined)
    return userError(
      'lease-taken',
      EXIT.conflict,
      `Subnet ${wanted} overlaps ${holder.subnet}, which is leased to host ${holder.lease.nodeId}.`,
      another,
    );

  if (reservedForOther(pool, nodeId, wanted))
    return userError(
      'subnet-reserved',
      EXIT.conflict,
      `Subnet ${wanted} is reserved for another host.`,
      another,
    );
  return null;
}

export function outOfRange(range: SubnetRange, subnet: Cidr): string {
  return `Subnet ${subnet} is not one of the /${range.length} subnets from ${range.min} to ${range.max} of network ${range.network}.`;
}

function holdsAnother(kept: Cidr, wanted: Cidr): UserError {
  return userError(
    'lease-held',
    EXIT.conflict,
    `This host already holds ${kept}, so it cannot also lease ${wanted}.`,
    'Keep that subnet, or release it with "tsflannel leave" and join again.',
  );
}

/** The error for a network without a free subnet. It counts the used, reserved and absent subnets. */
function noFreeSubnet(pool: Pool, range: SubnetRange): UserError {
  const within = pool.held.filter(({ subnet }) => cidrsOverlap(range.network, subnet));
  const absent = within.filter(({ lease }) => lease.state === 'absent').length;
  const reserved = [...pool.reservations.keys()].filter(
    (subnet) =>
      cidrsOverlap(range.network, subnet) && !within.some((one) => cidrsOverlap(one.subnet, subnet)),
  ).length;

  const total = exactSubnetCount(range);
  return userError(
    'no-free-subnet',
    EXIT.failed,
    `No subnet is free in ${range.network}: of ${total} subnets ${within.length - absent} are in use, ${reserved} reserved and ${absent} held by absent hosts.`,
    'To free a subnet, run "tsflannel leave" on a host that no longer needs it.',
  );
}

/** Orders subnets by their base addresses. Never returns 0, because equal subnets are not compared. */
function compareCidr(a: Cidr, b: Cidr): number {
  return compareIp(cidrBase(a), cidrBase(b)) || (a < b ? -1 : 1);
}

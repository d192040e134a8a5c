/**
 * Applies the commands about leases and reservations; allocator.ts chooses the subnets. No sequence of commands can
 * make two leases overlap. Pure.
 */

import { LEASES_MAX, RELEASED_MAX, RESERVATIONS_MAX } from '../../../config/limits.ts';
import { subnetRange } from '../../../config/network-config.ts';
import type { SubnetRange } from '../../../config/subnet-range.ts';
import { rangeHolds } from '../../../config/subnet-range.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrFamily, cidrsOverlap } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip } from '../../../lib/net/ip.ts';
import type { AcquireCommand, CommandOf } from '../command.ts';
import type { NodeId } from '../members/node-id.ts';
import { requestSlot } from '../networks/network-commands.ts';
import {
  answerTo,
  type ClusterState,
  leasesHeldBy,
  notAMember,
  type Outcome,
  ownLease,
  remember,
  superseded,
} from '../state.ts';
import { allocate, outOfRange } from './allocator.ts';
import {
  addTime,
  type ClusterTime,
  isExpired,
  LEASE_LIFETIME_MS,
  type Lease,
  type LeaseAttributes,
  leaseKey,
  subnetsOf,
} from './lease.ts';
import { occupiedRanges, wideningAdvice } from './widening.ts';

/** How long after an ephemeral host's join the subnets that it inherits stay reserved for it. */
const INHERITANCE_MS = 60_000;

export function acquire(state: ClusterState, command: AcquireCommand): Outcome {
  const { nodeId, requestId, attributes, time } = command;
  if (!state.members.has(nodeId)) return notAMember(state, nodeId);
  const before = answerTo(state, requestId, nodeId);
  if (before !== undefined) {
    const current = ownLease(state, nodeId);
    return current !== undefined && leaseKey(current) === before.subnet
      ? { state, result: { kind: 'acquired', lease: current, reusedFrom: null } }
      : superseded();
  }
  const conflict = attributesConflict(state, nodeId, attributes);
  if (conflict !== null) return conflict;
  const left = leftAt(state, attributes);
  const vacated = releaseLeases(state, left);
  // Prefer the subnet of a removed or flannel host that had this address: containers here may still use that subnet.
  const previous = [...left.flatMap(subnetsOf), ...inheritedSubnets(state, nodeId), ...command.previous];
  const allocated = allocateAll(withInheritancesReserved(vacated, nodeId), { ...command, previous });
  if ('code' in allocated) return allocated;
  const { subnets, reusedFrom } = allocated;
  const lease: Lease = {
    subnet: subnets.get(4) ?? null,
    ipv6Subnet: subnets.get(6) ?? null,
    nodeId,
    attributes,
    state: 'active',
    expiresAt: addTime(time, LEASE_LIFETIME_MS),
  };
  const next: ClusterState = {
    ...addLease(vacated, lease),
    slots: requestSlot(vacated, nodeId, command.slot),
    answers: remember(state, { requestId, time, nodeId, replicaId: null, subnet: leaseKey(lease) }),
  };
  if (next.leases.size > LEASES_MAX) return tooManyLeases(state);
  return { state: next, result: { kind: 'acquired', lease, reusedFrom } };
}

/** The subnets that a new ephemeral host inherits from the last host of the same name; none if it is not ephemeral. */
function inheritedSubnets({ members, history: { tenures } }: ClusterState, nodeId: NodeId): readonly Cidr[] {
  const member = members.get(nodeId);
  if (member?.ephemeral === undefined) return [];
  const predecessor = tenures.findLast(({ name }) => name === member.name)?.nodeId;
  if (predecessor === nodeId) return [];
  return tenures.flatMap((period) => (period.nodeId === predecessor ? period.subnet : [])).reverse();
}

/** The state in which `claimant` looks for a subnet: what other new hosts are about to inherit counts as reserved. */
function withInheritancesReserved(state: ClusterState, claimant: NodeId): ClusterState {
  const reservations = new Map(state.reservations);
  for (const { nodeId, joinedAt, ephemeral } of state.members.values()) {
    const isNew = ephemeral !== undefined && state.time - joinedAt < INHERITANCE_MS;
    if (!isNew || nodeId === claimant || ownLease(state, nodeId) !== undefined) continue;
    for (const subnet of inheritedSubnets(state, nodeId))
      if (!reservations.has(subnet)) reservations.set(subnet, nodeId);
  }
  return { ...state, reservations };
}

interface Allocated {
  readonly subnets: ReadonlyMap<Family, Cidr>;
  readonly reusedFrom: NodeId | null;
}

/** Allocates a subnet in each address family of the network, or returns a refusal if a family has none to give. */
function allocateAll(state: ClusterState, command: AcquireCommand): Allocated | UserError {
  const subnets = new Map<Family, Cidr>();
  let reusedFrom: NodeId | null = null;
  let holdings = state;
  for (const family of FAMILIES) {
    const range = subnetRange(state.config, family);
    const wanted = family === 4 ? command.wanted : (command.wantedIpv6 ?? null);
    if (range === null && wanted !== null) return noNetwork(wanted);
    if (range === null) continue;
    const allocation = allocate(holdings, { ...command, range, wanted, now: command.time });
    if (allocation.kind === 'refused') return withWidening(allocation.refusal, state, range);
    subnets.set(family, allocation.subnet);
    if (allocation.kind !== 'reused') continue;
    reusedFrom ??= allocation.lease.nodeId;
    // The absent host loses both of its subnets, so that the other address family can use the freed subnet instead of
    // taking one from a second absent host.
    holdings = releaseLeases(holdings, [allocation.lease]);
  }
  return { subnets, reusedFrom };
}

function withWidening(refusal: UserError, state: ClusterState, range: SubnetRange): UserError {
  if (refusal.code !== 'no-free-subnet') return refusal;
  return { ...refusal, fix: `${wideningAdvice(range, occupiedRanges(state))} ${refusal.fix}` };
}

/** Renews a lease. An absent lease becomes active again; a draining lease stays draining. */
export function renew(state: ClusterState, { nodeId, subnet, time }: CommandOf<'renew'>): Outcome {
  if (!state.members.has(nodeId)) return notAMember(state, nodeId);
  const old = state.leases.get(subnet);
  if (old === undefined || old.nodeId !== nodeId) return notHeld(state, nodeId, subnet);
  const lease: Lease = {
    ...old,
    state: old.state === 'draining' ? 'draining' : 'active',
    expiresAt: addTime(time, LEASE_LIFETIME_MS),
  };
  const leases = new Map(state.leases).set(subnet, lease);
  return { state: { ...state, leases }, result: { kind: 'renewed', lease } };
}

/** Sets the attributes of all leases of the host, because peers send to one address for all of its subnets. */
export function updateAttributes(state: ClusterState, command: CommandOf<'update-attributes'>): Outcome {
  const { nodeId, attributes } = command;
  if (!state.members.has(nodeId)) return notAMember(state, nodeId);
  const own = ownLease(state, nodeId);
  if (own === undefined)
    return userError(
      'no-lease',
      EXIT.conflict,
      `Host ${nodeId} holds no lease.`,
      'Restart the agent on that host; it acquires a lease when it starts.',
    );
  const conflict = attributesConflict(state, nodeId, attributes);
  if (conflict !== null) return conflict;
  const vacated = releaseLeases(state, leftAt(state, attributes));
  const leases = new Map(vacated.leases);
  for (const lease of leasesHeldBy(vacated, nodeId)) leases.set(leaseKey(lease), { ...lease, attributes });
  return {
    state: { ...vacated, leases },
    result: { kind: 'attributes-updated', lease: { ...own, attributes } },
  };
}

/** Releases a lease. Repeating the command is no error. */
export function release(state: ClusterState, { nodeId, subnet }: CommandOf<'release'>): Outcome {
  const lease = state.leases.get(subnet);
  const gone = lease === undefined && state.released.has(subnet);
  if (!gone && lease?.nodeId !== nodeId) return notHeld(state, nodeId, subnet);
  return {
    state: releaseLeases(state, lease === undefined ? [] : [lease]),
    result: { kind: 'released', subnet },
  };
}

/** Frees the subnets of these leases, and remembers that they were used. */
export function releaseLeases(state: ClusterState, freed: readonly Lease[]): ClusterState {
  if (freed.length === 0) return state;
  const leases = new Map(state.leases);
  const released = new Map(state.released);
  for (const lease of freed) {
    leases.delete(leaseKey(lease));
    for (const subnet of subnetsOf(lease)) released.set(subnet, state.time);
  }
  return { ...state, leases, released: newest(released) };
}

/** Marks the leases of a removed host absent (draining ones stay draining), so they remain its own and are routed. */
export function abandon(state: ClusterState, held: readonly Lease[]): ClusterState {
  const leases = new Map(state.leases);
  for (const lease of held)
    if (lease.state !== 'draining') leases.set(leaseKey(lease), { ...lease, state: 'absent' });
  return { ...state, leases };
}

export function reserve(state: ClusterState, { subnet, nodeId }: CommandOf<'reserve'>): Outcome {
  const range = subnetRange(state.config, cidrFamily(subnet));
  if (range === null) return noNetwork(subnet);
  const elsewhere = 'Choose a free subnet; "tsflannel lease ls" lists those in use.';
  if (!rangeHolds(range, subnet))
    return userError('subnet-out-of-range', EXIT.usage, outOfRange(range, subnet), elsewhere);
  for (const lease of state.leases.values())
    if (lease.nodeId !== nodeId && subnetsOf(lease).some((one) => cidrsOverlap(one, subnet)))
      return userError(
        'lease-taken',
        EXIT.conflict,
        `Subnet ${subnet} overlaps ${subnetsOf(lease).join(' and ')}, which is leased to host ${lease.nodeId}.`,
        elsewhere,
      );
  for (const [reserved, owner] of state.reservations)
    if (cidrsOverlap(reserved, subnet) && !(reserved === subnet && owner === nodeId))
      return userError(
        'subnet-reserved',
        EXIT.conflict,
        `Subnet ${subnet} overlaps ${reserved}, which is reserved for host ${owner}.`,
        elsewhere,
      );
  if (state.reservations.size >= RESERVATIONS_MAX)
    return userError(
      'too-many-reservations',
      EXIT.failed,
      `Reservation limit reached (${state.reservations.size} reservations).`,
      'Run "tsflannel leave" on hosts that no longer need their reservation.',
    );
  const reservations = new Map(state.reservations).set(subnet, nodeId);
  return { state: { ...state, reservations }, result: { kind: 'reserved', subnet, nodeId } };
}

export function unreserve(state: ClusterState, { subnet }: CommandOf<'unreserve'>): Outcome {
  const reservations = new Map(state.reservations);
  reservations.delete(subnet);
  return { state: { ...state, reservations }, result: { kind: 'unreserved', subnet } };
}

/** Marks the given leases absent if they have expired, and lists the marked ones in the result. */
export function markAbsent(state: ClusterState, { subnets, time }: CommandOf<'mark-absent'>): Outcome {
  const leases = new Map(state.leases);
  const marked: Cidr[] = [];
  for (const subnet of subnets) {
    const lease = leases.get(subnet);
    if (lease === undefined || !isExpired(lease, time)) continue;
    leases.set(subnet, { ...lease, state: 'absent' });
    marked.push(subnet);
  }
  return { state: { ...state, leases }, result: { kind: 'marked-absent', subnets: marked } };
}

/** Adds a lease. Other leases of its host become draining, and overlapping released subnets are forgotten. */
function addLease(state: ClusterState, lease: Lease): ClusterState {
  const taken = subnetsOf(lease);
  const isTaken = (subnet: Cidr): boolean => taken.some((one) => cidrsOverlap(one, subnet));
  const leases = new Map(state.leases);
  const released = new Map([...state.released].filter(([subnet]) => !isTaken(subnet)));
  for (const other of state.leases.values()) {
    const isOwn = other.nodeId === lease.nodeId;
    if (!isOwn && !subnetsOf(other).some(isTaken)) continue;
    const rest = without(other, isTaken);
    const isMoved = rest === null || leaseKey(rest) !== leaseKey(other);
    // Do not delete a key that is set again below: that would change the map's order, which is replicated state.
    if ((isMoved || !isOwn) && leaseKey(other) !== leaseKey(lease)) leases.delete(leaseKey(other));
    if (rest === null) continue;
    if (isOwn) leases.set(leaseKey(rest), { ...rest, state: 'draining' });
    else for (const subnet of subnetsOf(rest)) released.set(subnet, state.time);
  }
  leases.set(leaseKey(lease), lease);
  return { ...state, leases, released: newest(released) };
}

/** The lease without the subnets that are taken; null if none is left. */
function without(lease: Lease, isTaken: (subnet: Cidr) => boolean): Lease | null {
  const keep = (subnet: Cidr | null): Cidr | null => (subnet === null || isTaken(subnet) ? null : subnet);
  const rest = { ...lease, subnet: keep(lease.subnet), ipv6Subnet: keep(lease.ipv6Subnet) };
  return subnetsOf(rest).length === 0 ? null : rest;
}

/** Keeps the RELEASED_MAX subnets that were released last. */
function newest(released: ReadonlyMap<Cidr, ClusterTime>): ReadonlyMap<Cidr, ClusterTime> {
  if (released.size <= RELEASED_MAX) return released;
  return new Map(
    [...released].sort(([a, timeA], [b, timeB]) => timeB - timeA || (a < b ? -1 : 1)).slice(0, RELEASED_MAX),
  );
}

/**
 * The refusal for lease attributes that lack an address in a family of the network, or that use another member's
 * address or another host's WireGuard key; else null.
 */
function attributesConflict(
  state: ClusterState,
  nodeId: NodeId,
  attributes: LeaseAttributes,
): UserError | null {
  const { EnableIPv4, EnableIPv6 } = state.config;
  if (EnableIPv4 && attributes.publicIp === null) return addressMissing(nodeId, 4);
  if (EnableIPv6 && attributes.publicIpv6 === null) return addressMissing(nodeId, 6);
  for (const lease of state.leases.values()) {
    const shared = sharedAddress(lease.attributes, attributes);
    if (shared === null || lease.nodeId === nodeId || !state.members.has(lease.nodeId)) continue;
    return userError(
      'address-taken',
      EXIT.conflict,
      `The public address ${shared} belongs to host ${state.members.get(lease.nodeId)?.name ?? lease.nodeId}, which holds ${subnetsOf(lease).join(' and ')}.`,
      'Choose another interface or --public-ip, or remove the old member first.',
    );
  }
  return keyConflict(state, nodeId, attributes);
}

/**
 * The refusal for a WireGuard key that another host has: peers keep one endpoint per key, and would no longer reach that
 * host. A non-member's lease at this host's address is no conflict, because that is this host's own lease from flannel.
 */
function keyConflict(state: ClusterState, nodeId: NodeId, attributes: LeaseAttributes): UserError | null {
  const key = attributes.wireguard?.publicKey;
  if (key === undefined) return null;
  const left = leftAt(state, attributes);
  const other = state.leases
    .values()
    .find(
      (lease) =>
        lease.nodeId !== nodeId && lease.attributes.wireguard?.publicKey === key && !left.includes(lease),
    );
  if (other === undefined) return null;
  return userError(
    'wireguard-key-taken',
    EXIT.conflict,
    `The WireGuard key ${key} belongs to the host that holds ${subnetsOf(other).join(' and ')}.`,
    'Each host needs its own key: do not copy key files between hosts.',
  );
}

/** The public address that both hosts claim for themselves alone, or null. Hosts behind NAT claim none. */
function sharedAddress(a: LeaseAttributes, b: LeaseAttributes): Ip | null {
  if (a.behindNat || b.behindNat) return null;
  if (a.publicIp !== null && a.publicIp === b.publicIp) return a.publicIp;
  return a.publicIpv6 === b.publicIpv6 ? a.publicIpv6 : null;
}

/**
 * True if both sets of attributes have the addresses of one machine. Behind NAT the local address must match
 * as well.
 */
function isSamePlace(a: LeaseAttributes, b: LeaseAttributes): boolean {
  if (!a.behindNat && !b.behindNat) return sharedAddress(a, b) !== null;
  return a.publicIp !== null && a.publicIp === b.publicIp && a.interfaceIp === b.interfaceIp;
}

/**
 * The leases that non-members (removed hosts, or hosts imported from flannel) hold at the addresses in `attributes`.
 */
export function leftAt(state: ClusterState, attributes: LeaseAttributes): readonly Lease[] {
  return [...state.leases.values()].filter(
    (lease) => isSamePlace(lease.attributes, attributes) && !state.members.has(lease.nodeId),
  );
}

function notHeld(state: ClusterState, nodeId: NodeId, subnet: Cidr): UserError {
  const holder = state.leases.get(subnet);
  const now = holder === undefined ? 'it is not leased' : `it is leased to host ${holder.nodeId}`;
  return userError(
    'lease-not-held',
    EXIT.conflict,
    `Host ${nodeId} does not hold ${subnet}: ${now}.`,
    'Check "tsflannel lease ls". Restart the agent to acquire a new lease.',
  );
}

function addressMissing(nodeId: NodeId, family: Family): UserError {
  return userError(
    'no-address',
    EXIT.usage,
    `The network uses IPv${family}, but host ${nodeId} has no public IPv${family} address.`,
    `Add an IPv${family} address to its interface, or choose another interface with --iface.`,
  );
}

function noNetwork(subnet: Cidr): UserError {
  return userError(
    'subnet-out-of-range',
    EXIT.usage,
    `Subnet ${subnet} is not available: the network configuration has no IPv${cidrFamily(subnet)} network.`,
    'Choose a subnet within the network that "tsflannel config get" shows.',
  );
}

function tooManyLeases(state: ClusterState): UserError {
  return userError(
    'too-many-leases',
    EXIT.failed,
    `Lease limit reached (${state.leases.size} leases).`,
    'Run "tsflannel leave" on hosts that you no longer need.',
  );
}

/** The refusal code for a host whose bridge is still on a subnet that another host now holds. */
export const DISPLACED = 'displaced';

/**
 * The refusal of a new lease for a host whose bridge is still on a subnet that another host now holds; else null. The
 * bridge would keep answering for that subnet. A lease that a non-member holds at this host's address is no conflict,
 * because this host gets that lease as soon as it asks.
 */
export function displacement(
  state: ClusterState,
  nodeId: NodeId,
  attributes: LeaseAttributes,
  bridgesOn: (subnets: readonly Cidr[]) => readonly string[],
): UserError | null {
  const kept = leftAt(state, attributes);
  for (const lease of state.leases.values()) {
    if (lease.nodeId === nodeId || kept.includes(lease)) continue;
    const [bridge] = bridgesOn(subnetsOf(lease));
    if (bridge === undefined) continue;
    const holder = state.members.get(lease.nodeId)?.name ?? lease.nodeId;
    return userError(
      DISPLACED,
      EXIT.conflict,
      `${bridge} on this host uses ${subnetsOf(lease).join(' and ')}, which was ` +
        `reassigned to ${holder} while this host was offline.`,
      REMEDY[bridge] ??
        `Stop whatever uses ${bridge} and delete it ("ip link delete ` +
          `${bridge}"); the agent then leases another subnet.`,
    );
  }
  return null;
}

/** For each of Docker's bridges, the advice to the user on how to get the bridge off its old subnet. */
const REMEDY: Readonly<Record<string, string>> = {
  docker0:
    'Run "systemctl stop docker docker.socket" (for the snap, "snap stop docker") and "ip link delete docker0". Start ' +
    'Docker again once the agent has leased another subnet.',
  tsfl0:
    'Stop its containers and run "docker network rm tsflannel" (or the same with podman). Once the agent has leased another ' +
    'subnet, recreate the network with "tsflannel docker-opts --apply".',
};

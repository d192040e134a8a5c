/**
 * Applies the commands about named networks, and gives each host with a lease a slot: the number of its slice
 * (subnet) in every network's range. Pure.
 */

import { isDeepStrictEqual } from 'node:util';
import { NETWORKS_MAX, SIDECARS_MAX } from '../../../config/limits.ts';
import { type NetworkConfig, subnetRange } from '../../../config/network-config.ts';
import { EXIT, shortList, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrsOverlap, hostCidr } from '../../../lib/net/cidr.ts';
import type { CommandOf } from '../command.ts';
import { sizeOf } from '../containers/digest.ts';
import { allowedIdentities, applyIdentityChanges, identityRoom } from '../containers/identities.ts';
import { applyLabelChanges } from '../containers/label-changes.ts';
import { withHost } from '../containers/names.ts';
import {
  allowedGroups,
  countSidecars,
  fitsContainer,
  type LabelGroup,
  roomFor,
} from '../containers/shared-labels.ts';
import { subnetsOf } from '../leases/lease.ts';
import type { NodeId } from '../members/node-id.ts';
import type { ClusterState, Outcome } from '../state.ts';
import { hostCapacity, isRemoved, type NamedNetwork } from './named-network.ts';

export function createNetwork(state: ClusterState, command: CommandOf<'network-create'>): Outcome {
  const { kind: _, time: __, ...spec } = command;
  const { id, name, range } = spec;
  // The id is random, so a known one means that the request was repeated.
  const repeated = state.networks.find((network) => network.id === id);
  if (repeated !== undefined) return { state, result: { kind: 'network-created', network: repeated } };
  const error = creationError(state, name) ?? rangeError(state, range) ?? listedTwice(state, spec);
  if (error !== null) return error;
  const network: NamedNetwork = { ...spec, removingOn: [] };
  return {
    state: { ...state, networks: [...state.networks, network] },
    result: { kind: 'network-created', network },
  };
}

export function updateNetwork(state: ClusterState, command: CommandOf<'network-update'>): Outcome {
  const { kind: _, time: __, id, ...options } = command;
  const before = state.networks.find((one) => one.id === id && !isRemoved(one));
  if (before === undefined) return noSuchNetwork(id);
  const error = listedTwice(state, command);
  if (error !== null) return error;
  const network = { ...before, ...options };
  const networks = state.networks.map((one) => (one === before ? network : one));
  return { state: { ...state, networks }, result: { kind: 'network-updated', network } };
}

/**
 * The error if another network already lists one of these `--egress-projects`; else null. A project's bridges can
 * be subject to the egress restriction of only one network.
 */
function listedTwice(
  { networks }: ClusterState,
  { id, egressProjects = [] }: Pick<NamedNetwork, 'id' | 'egressProjects'>,
): UserError | null {
  for (const other of networks.filter((network) => network.id !== id && !isRemoved(network))) {
    const project = egressProjects.find((each) => other.egressProjects?.includes(each));
    if (project === undefined) continue;
    return userError(
      'project-already-listed',
      EXIT.conflict,
      `Project ${project} is in the --egress-projects of network ${other.name}, and only one network can list it.`,
      `Leave it out here, or first take it off the list of ${other.name}.`,
    );
  }
  return null;
}

export function noSuchNetwork(reference: string): UserError {
  const text = `Network ${reference.slice(0, 64)} not found.`;
  return userError('no-such-network', EXIT.failed, text, 'List the networks with "tsflannel network ls".');
}

/** Why no network of this name can be created, whatever its range; else null. */
export function creationError(state: ClusterState, name: string): UserError | null {
  const unsupported = unsupportedBy(state.config);
  if (unsupported !== null)
    return userError(
      'networks-unsupported',
      EXIT.usage,
      `Named networks are not available in this cluster: ${unsupported}.`,
      'Change the configuration with "tsflannel config set", or use the shared network.',
    );
  if (state.networks.some((network) => network.name === name && !isRemoved(network)))
    return userError(
      'network-exists',
      EXIT.conflict,
      `Network ${name} already exists.`,
      `Choose another name, or see it with "tsflannel network inspect ${name}".`,
    );
  if (state.networks.length >= NETWORKS_MAX)
    return userError(
      'too-many-networks',
      EXIT.conflict,
      `Network limit reached (${NETWORKS_MAX} networks, including those that are being removed).`,
      'Remove one with "tsflannel network rm NAME".',
    );
  return null;
}

export function unsupportedBy({ EnableIPv4, Backend }: NetworkConfig): string | null {
  if (Backend.Type === 'alloc') return 'the alloc backend routes no traffic';
  return EnableIPv4 ? null : 'they need IPv4, and "EnableIPv4" is false';
}

/** Why a new network cannot have this range, as far as the cluster's state shows; else null. */
export function rangeError(state: ClusterState, range: Cidr): UserError | null {
  const used = usedRanges(state).find((one) => cidrsOverlap(one.range, range));
  if (used !== undefined) return rangeInUse(range, used);
  const needed = slotsNeeded(state);
  if (needed > hostCapacity(range))
    return userError(
      'network-range-too-small',
      EXIT.usage,
      `The range ${range} has room for ${hostCapacity(range)} hosts, but this cluster needs room for ${needed}.`,
      'Choose a larger range with --subnet.',
    );
  return null;
}

export function rangeInUse(range: Cidr, used: { readonly range: Cidr; readonly by: string }): UserError {
  return userError(
    'network-range-in-use',
    EXIT.conflict,
    `The range ${range} overlaps ${used.range}, ${used.by}.`,
    'Choose another range, or omit --subnet to get a free one.',
  );
}

/** The highest slot that a host has or would get. */
export function slotsNeeded(state: ClusterState): number {
  return Math.max(0, ...slotsOfHolders(state).values());
}

/** The highest slot that has a slice in every network. */
export function slotsAvailable({ networks }: ClusterState): number {
  return Math.min(...networks.map(({ range }) => hostCapacity(range)));
}

/**
 * The slots of all hosts after `host` has asked for `slot`. It gets that slot unless it has one already, or
 * the slot is taken or too high.
 */
export function requestSlot(state: ClusterState, host: NodeId, slot?: number): ClusterState['slots'] {
  const { slots, leases } = state;
  if (slot === undefined || slots.has(host) || slot > slotsAvailable(state)) return slots;
  const isTaken = leases.values().some(({ nodeId }) => slots.get(nodeId) === slot);
  return isTaken ? slots : new Map(slots).set(host, slot);
}

/** The ranges that the cluster knows to be in use, each with a phrase that names its user. */
export function usedRanges(state: ClusterState): readonly { readonly range: Cidr; readonly by: string }[] {
  const shared = subnetRange(state.config, 4)?.network;
  return [
    ...(shared === undefined ? [] : [{ range: shared, by: 'the shared network' }]),
    ...state.networks.map((network) => ({
      range: network.range,
      by: `the range of network ${network.name}${isRemoved(network) ? ', which is still being removed' : ''}`,
    })),
    ...[...state.leases.values()].flatMap((lease) => {
      const member = state.members.get(lease.nodeId);
      const host = member?.name ?? lease.nodeId;
      const addresses = [member?.address, lease.attributes.publicIp, lease.attributes.interfaceIp];
      return [
        ...subnetsOf(lease).map((range) => ({ range, by: `a subnet of host ${host}` })),
        ...addresses.flatMap((ip) => (ip ? [{ range: hostCidr(ip), by: `an address of host ${host}` }] : [])),
      ];
    }),
  ];
}

/** Starts the removal of a network. Repeating the command is no error. */
export function removeNetwork(state: ClusterState, { id }: CommandOf<'network-remove'>): Outcome {
  const networks = state.networks.flatMap((network) =>
    network.id === id && !isRemoved(network) ? removedOn(network, [...state.slots.keys()]) : [network],
  );
  return { state: { ...state, networks }, result: { kind: 'network-removed' } };
}

/** Records that a host no longer has a removed network. A confirmation for a network in use changes nothing. */
export function confirmRemoval(state: ClusterState, command: CommandOf<'network-confirm-removal'>): Outcome {
  const networks = state.networks.flatMap((network) =>
    network.id === command.id ? awaitingOnly(network, (host) => host !== command.nodeId) : [network],
  );
  return { state: { ...state, networks }, result: { kind: 'network-removed' } };
}

/**
 * The network, marked as waiting for these hosts to remove it; an empty list if no host is left to wait for.
 */
function removedOn(network: NamedNetwork, hosts: readonly NodeId[]): readonly NamedNetwork[] {
  return hosts.length === 0 ? [] : [{ ...network, removingOn: hosts }];
}

function awaitingOnly(network: NamedNetwork, isAwaited: (host: NodeId) => boolean): readonly NamedNetwork[] {
  return isRemoved(network) ? removedOn(network, network.removingOn.filter(isAwaited)) : [network];
}

/**
 * Brings the slots in line with the leases after a command. A host keeps its slot for as long as it holds any lease, so
 * an absent host's slices stay reserved as its subnet does. A cluster with neither named networks nor forwarded ports
 * has no slots.
 */
export function updateSlots(before: ClusterState, state: ClusterState): ClusterState {
  const hasPorts = state.ports.length > 0;
  if (state.networks.length === 0 && !hasPorts)
    return state.slots.size === 0 ? state : { ...state, slots: new Map() };
  if (state.leases === before.leases && state.networks === before.networks && state.ports === before.ports)
    return state;
  const slots = slotsOfHolders(state);
  const networks = state.networks.flatMap((network) => awaitingOnly(network, (host) => slots.has(host)));
  return { ...state, networks, slots: networks.length === 0 && !hasPorts ? new Map() : slots };
}

/** The slots of all hosts with a lease: the slot that a host has already, or else the lowest free one. */
function slotsOfHolders({ leases, slots: known }: ClusterState): ReadonlyMap<NodeId, number> {
  const holders = new Set([...leases.values()].map(({ nodeId }) => nodeId));
  const slots = new Map([...known].filter(([host]) => holders.has(host)));
  const taken = new Set(slots.values());
  let free = 1;
  for (const host of holders) {
    if (slots.has(host)) continue;
    while (taken.has(free)) free += 1;
    slots.set(host, free);
    taken.add(free);
  }
  return slots;
}

/**
 * The error for a configuration whose container network overlaps a named network, or that does not support the existing
 * named networks; else null.
 */
export function overlapWithNetworks({ networks }: ClusterState, config: NetworkConfig): UserError | null {
  const unsupported = unsupportedBy(config);
  const names = networks.filter((network) => !isRemoved(network)).map(({ name }) => name);
  if (unsupported !== null && names.length > 0)
    return userError(
      'networks-unsupported',
      EXIT.conflict,
      `The new configuration cannot carry the named networks (${shortList(names, 5)}): ${unsupported}.`,
      'Remove them first with "tsflannel network rm NAME".',
    );
  const shared = subnetRange(config, 4)?.network;
  const other = networks.find(({ range }) => shared !== undefined && cidrsOverlap(range, shared));
  if (other === undefined) return null;
  return userError(
    'network-range-in-use',
    EXIT.conflict,
    `The container network ${shared} overlaps ${other.range}, the range of network ${other.name}.`,
    `Choose another "Network", or remove that network with "tsflannel network rm ${other.name}".`,
  );
}

export function setLabels(state: ClusterState, { nodeId, groups: all }: CommandOf<'set-labels'>): Outcome {
  const groups = state.members.has(nodeId) ? allowedGroups(state, nodeId, all) : [];
  return withLabels(state, nodeId, groups, 0);
}

export function changeLabels(state: ClusterState, command: CommandOf<'change-labels'>): Outcome {
  const { nodeId, gone } = command;
  const groups = state.members.has(nodeId) ? allowedGroups(state, nodeId, command.groups) : [];
  const after = applyLabelChanges(state.labels.get(nodeId) ?? [], { groups, gone });
  return withLabels(state, nodeId, after, SIDECARS_MAX);
}

function withLabels(
  state: ClusterState,
  nodeId: NodeId,
  groups: readonly LabelGroup[],
  sidecarsMax: number,
): Outcome {
  const isBounded = countSidecars(groups) <= sidecarsMax && groups.every(fitsContainer);
  if (!isBounded || (groups.length > 0 && sizeOf(groups) > roomFor(state.labels, nodeId)))
    return userError('too-many-labels', EXIT.conflict, 'Shared label limit reached.', 'Share fewer labels.');
  const labels = withHost(state.labels, nodeId, groups);
  return { state: { ...state, labels }, result: { kind: 'labels-set' } };
}

export function changeIdentities(state: ClusterState, command: CommandOf<'change-identities'>): Outcome {
  const { nodeId, gone } = command;
  const added = state.members.has(nodeId) ? allowedIdentities(state, nodeId, command.identities) : [];
  const after = applyIdentityChanges(state.identities.get(nodeId) ?? [], { identities: added, gone });
  if (added.length > 0 && sizeOf(after) > identityRoom(state.identities, nodeId))
    return userError(
      'too-many-identities',
      EXIT.conflict,
      'The limit for containers on restricted networks is reached.',
      'Remove containers, or shorten their allow-from labels.',
    );
  const identities = withHost(state.identities, nodeId, after);
  return { state: { ...state, identities }, result: { kind: 'identities-set' } };
}

/** Removes the labels and identities whose network, option or slice a command has removed. */
export function pruneLists(before: ClusterState, state: ClusterState): ClusterState {
  if (isDeepStrictEqual([before.networks, before.slots], [state.networks, state.slots])) return state;
  return {
    ...state,
    labels: pruned(state.labels, (host, groups) => allowedGroups(state, host, groups)),
    identities: pruned(state.identities, (host, identities) => allowedIdentities(state, host, identities)),
  };
}

export function pruned<T>(
  lists: ReadonlyMap<NodeId, readonly T[]>,
  allowedPart: (host: NodeId, list: readonly T[]) => readonly T[],
): ReadonlyMap<NodeId, readonly T[]> {
  const entries = [...lists].map(([host, list]) => [host, allowedPart(host, list)] as const);
  return new Map(entries.filter(([, list]) => list.length > 0));
}

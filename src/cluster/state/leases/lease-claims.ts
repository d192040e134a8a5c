/**
 * Finds what a command would take from another host's lease: a VXLAN MAC, or the address of a host that is not a member.
 * The leader checks this, and not the state machine: stored logs have such commands, and must replay to the same
 * state. Pure.
 */

import { groupBy } from '../../../lib/collections/group-by.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import { FAMILIES, type Family, type Ip } from '../../../lib/net/ip.ts';
import type { Mac } from '../../../lib/net/mac.ts';
import type { CommandOf, Proposal } from '../command.ts';
import type { NodeId } from '../members/node-id.ts';
import { type ClusterState, leasesHeldBy } from '../state.ts';
import { type Lease, leaseKey } from './lease.ts';
import { leftAt } from './lease-commands.ts';
import { announcedMac, vtepMac } from './vtep-mac.ts';

export type Announcement = Extract<Proposal, { kind: 'acquire' | 'update-attributes' | 'member-update' }>;

export function isAnnouncement(command: Proposal): command is Announcement {
  return (
    command.kind === 'acquire' || command.kind === 'update-attributes' || command.kind === 'member-update'
  );
}

/** A non-member's lease, which the state machine releases when a member announces its address. */
export interface AddressClaim {
  readonly lease: Lease;
  /** The addresses that the lease and the command have in common. */
  readonly addresses: readonly Ip[];
}

export function addressClaims(state: ClusterState, command: Announcement): readonly AddressClaim[] {
  if (command.kind === 'member-update') return recordClaims(state, command);
  const { publicIp, publicIpv6 } = command.attributes;
  return leftAt(state, command.attributes).map((lease) => ({
    lease,
    addresses: publicAddresses(lease).filter((address) => address === publicIp || address === publicIpv6),
  }));
}

/**
 * The non-members' leases at the address that a `member-update` announces. The leader later accepts the address in a
 * member record as proof for taking over such a lease, so changing the record needs the same proof.
 */
function recordClaims(
  { members, leases }: ClusterState,
  { nodeId, address, behindNat }: Omit<CommandOf<'member-update'>, 'time'>,
): readonly AddressClaim[] {
  const recorded = members.get(nodeId);
  if (behindNat || (recorded?.address === address && !recorded.behindNat)) return [];
  return [...leases.values()]
    .filter((lease) => !members.has(lease.nodeId) && publicAddresses(lease).includes(address))
    .filter(({ attributes }) => !attributes.behindNat)
    .map((lease) => ({ lease, addresses: [address] }));
}

function publicAddresses({ attributes }: Lease): readonly Ip[] {
  return [attributes.publicIp, attributes.publicIpv6].filter((address) => address !== null);
}

export function addressLeased({ lease, addresses }: AddressClaim): UserError {
  const subnet = leaseKey(lease);
  return userError(
    'address-leased',
    EXIT.conflict,
    `The address ${addresses.join(' and ')} belongs to the host with the subnet ${subnet}, and the leader does not see this host there.`,
    `Correct --public-ip or --iface on this host. If it has replaced that host, run "tsflannel lease rm ${subnet}" on a voter.`,
  );
}

interface Device {
  readonly family: Family;
  readonly mac: Mac;
}

/**
 * The VXLAN devices in a command whose MACs are new: in none of the host's leases, nor in a non-member's lease at its
 * address.
 */
export function newDevices(state: ClusterState, command: Announcement): readonly Device[] {
  if (command.kind === 'member-update') return [];
  const { nodeId, attributes } = command;
  const before = [...leasesHeldBy(state, nodeId), ...leftAt(state, attributes)];
  return FAMILIES.flatMap((family) => {
    const mac = announcedMac(attributes, family);
    const isNew =
      mac !== undefined && !before.some((lease) => announcedMac(lease.attributes, family) === mac);
    return isNew ? { family, mac } : [];
  });
}

/**
 * The error if a command announces a new MAC that belongs to another host; else null. The MAC derived from a member's
 * id counts as taken even before that member has a device of that address family.
 */
export function macConflict(state: ClusterState, command: Announcement): UserError | null {
  for (const { family, mac } of newDevices(state, command)) {
    const lease = state.leases.values().find(({ attributes }) => announcedMac(attributes, family) === mac);
    if (lease !== undefined) return macTaken(mac, holderName(state, lease));
    if (mac === vtepMac(command.nodeId, family)) continue;
    const member = state.members.values().find(({ nodeId }) => vtepMac(nodeId, family) === mac);
    if (member !== undefined) return macTaken(mac, member.name);
  }
  return null;
}

function macTaken(mac: Mac, holder: string): UserError {
  return userError(
    'mac-taken',
    EXIT.conflict,
    `The VXLAN device of this host has the MAC ${mac}, which belongs to ${holder}. Clones of one disk image can share it.`,
    'Find the device with "ip -br link show type vxlan", delete it with "ip link delete DEVICE", and run this command again. The new device gets a MAC of its own.',
  );
}

function holderName({ members }: Pick<ClusterState, 'members'>, lease: Lease): string {
  return members.get(lease.nodeId)?.name ?? `the host with the subnet ${leaseKey(lease)}`;
}

/**
 * The MACs that several hosts share, each with those hosts' leases. Such leases were imported from flannel, or come
 * from the log of a release up to 0.9.0.
 */
const leasesSharingMacs = cached(
  (leases: ClusterState['leases']): readonly (readonly [Mac, readonly Lease[]])[] =>
    FAMILIES.flatMap((family) => {
      const oneForEachHost = new Map<NodeId, Lease>(
        [...leases.values()].map((lease) => [lease.nodeId, lease]),
      );
      const byMac = groupBy([...oneForEachHost.values()], ({ attributes }) =>
        announcedMac(attributes, family),
      );
      return [...byMac].flatMap(([mac, same]) =>
        mac !== undefined && same.length > 1 ? [[mac, same] as const] : [],
      );
    }),
);

export function duplicateMacs(
  state: ClusterState,
): readonly { readonly mac: Mac; readonly hosts: readonly string[] }[] {
  return leasesSharingMacs(state.leases).map(([mac, leases]) => ({
    mac,
    hosts: leases.map((lease) => holderName(state, lease)).sort(),
  }));
}

/**
 * Chooses a new host's slot, the number that selects its slice of each named network, so that the slots of removed
 * ephemeral hosts are reused last. Such a host may return, with containers in its slices. The state machine takes
 * the lowest free slot unless the command names another. Pure.
 */

import { LEASES_MAX } from '../../config/limits.ts';
import { cidrFamily } from '../../lib/net/cidr.ts';
import type { SlotRecord } from '../cluster-file.ts';
import type { Acquire } from '../state/leases/former-place.ts';
import { smallestCapacityFor } from '../state/networks/named-network.ts';
import { slotsAvailable, slotsNeeded } from '../state/networks/network-commands.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * The best rank of a free slot: no removed host can return to it. Lower ranks are taken first. The slots of removed
 * hosts rank from 0 on, in the order of the removals.
 */
const UNCLAIMED = -2;
/**
 * The rank of a free slot that has no record, but may have been used by a host that was removed before this
 * voter joined or was upgraded.
 */
const MAYBE_CLAIMED = -1;

/**
 * Whether the leader must keep slots free for removed ephemeral hosts, because such a host may return to a
 * named network.
 */
export function sparesSlots({ expired, networks }: ClusterState): boolean {
  return expired.length > 0 && networks.length > 0;
}

/** Adds the best free slot to the command, unless its host has a slot or requests a free one. */
export function withSlot(
  state: ClusterState,
  command: Acquire,
  records: ReadonlyMap<number, SlotRecord>,
): Acquire {
  if (!sparesSlots(state) || state.slots.has(command.nodeId)) return command;
  const free = freeSlots(state);
  if (command.slot !== undefined && free.includes(command.slot)) return command;

  const name = state.members.get(command.nodeId)?.name;
  const inherited = free.find((slot) => records.has(slot) && records.get(slot)?.name === name);
  if (inherited !== undefined) return { ...command, slot: inherited };

  const removalOrder = new Map(state.expired.map((replicaId, index) => [replicaId, index]));
  // Only new hosts, which have no previous subnet, avoid the slots without a record. A returning host that no longer
  // knows its slot probably had one of them.
  const maybeClaimedMax = command.previous.length === 0 ? subnetsEverUsed(state) : 0;
  const rankOf = (slot: number): number => {
    const record = records.get(slot);
    if (record === undefined) return slot <= maybeClaimedMax ? MAYBE_CLAIMED : UNCLAIMED;
    return removalOrder.get(record.replicaId) ?? UNCLAIMED;
  };
  const highest = highestHarmlessSlot(state);
  const [best] = free.filter((slot) => slot <= highest).sort((a, b) => rankOf(a) - rankOf(b));
  return best === undefined ? command : { ...command, slot: best };
}

/**
 * The highest slot that may be chosen. A new network's range needs a slice for the highest slot in use, so a higher
 * slot would force a larger range than the cluster otherwise needs.
 */
function highestHarmlessSlot(state: ClusterState): number {
  return smallestCapacityFor(Math.max(slotsNeeded(state), state.slots.size + 1));
}

function freeSlots(state: ClusterState): readonly number[] {
  const taken = new Set(state.slots.values());
  const all = Array.from({ length: Math.min(slotsAvailable(state), LEASES_MAX) }, (_, index) => index + 1);
  return all.filter((slot) => !taken.has(slot));
}

/**
 * The number of IPv4 subnets that are leased or were released. It estimates the highest slot that was ever used,
 * because both subnets and slots are taken from the lowest up.
 */
function subnetsEverUsed({ leases, released }: ClusterState): number {
  return leases.size + [...released.keys()].filter((subnet) => cidrFamily(subnet) === 4).length;
}

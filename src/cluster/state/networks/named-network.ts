/**
 * A named network: an isolated address range that spans all hosts, made by `tsflannel network create`. The range is cut
 * into slices of equal size. Each host has one slot number, which selects its slice in every network, so the state
 * grows with the hosts plus the networks and not with their product. Pure.
 */

import {
  HOST_ACCESS_HOSTS_MAX,
  LABEL_PREFIXES_MAX,
  LEASES_MAX,
  NETWORK_LENGTH_MAX,
  NETWORK_LENGTH_MIN,
  NETWORKS_MAX,
} from '../../../config/limits.ts';
import { RESTRICTIONS } from '../../../config/restrictions.ts';
import { EXIT, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrBase, cidrFamily, cidrLength, cidrOf } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd, ipFromBigInt, ipToBigInt } from '../../../lib/net/ip.ts';
import {
  boolean,
  cidr,
  DecodeError,
  either,
  integer,
  list,
  type ObjectOf,
  object,
  oneOf,
  openObject,
  optional,
  type Parsed,
  text,
} from '../../../lib/text/strict-json.ts';
import { type NodeId, nodeId } from '../members/node-id.ts';

/**
 * The random id of a network. It distinguishes the network from an earlier one of the same name, and names
 * its bridge.
 */
export const networkId = text(/^[0-9a-f]{10}$/);
/** The names that Docker and Podman both accept for a network. */
export const NETWORK_NAME_PATTERN = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/;

/** The names of predefined networks, and the words that `--network` takes for a mode, in Docker and Podman. */
const RESERVED_NAMES: readonly string[] = [
  ...['tsflannel', 'bridge', 'host', 'none', 'default', 'container', 'ingress', 'docker_gwbridge'],
  ...['podman', 'private', 'ns', 'pasta', 'slirp4netns'],
];

/** Why a new network cannot have this name (exit 2); else null. */
export function networkNameError(name: string): UserError | null {
  const invalid = (text: string, fix: string): UserError =>
    userError('invalid-network-name', EXIT.usage, text, fix);
  if (!NETWORK_NAME_PATTERN.test(name))
    return invalid(
      `${JSON.stringify(name.slice(0, 80))} is not a valid network name.`,
      'Use up to 63 letters, digits, "_", "." and "-", starting with a letter or digit.',
    );
  if (!RESERVED_NAMES.includes(name.toLowerCase())) return null;
  return invalid(
    `The name ${name} is reserved for a predefined network or network mode.`,
    'Choose another name.',
  );
}

/** Whether a named network can have this address range. */
export function isNetworkRange(range: Cidr): boolean {
  const length = cidrLength(range);
  return cidrFamily(range) === 4 && length >= NETWORK_LENGTH_MIN && length <= NETWORK_LENGTH_MAX;
}

function networkRange(value: unknown): Cidr {
  const range = cidr(value);
  if (!isNetworkRange(range)) throw new DecodeError('not the range of a named network');
  return range;
}

/** What a user decides when creating a network. It never changes afterwards. */
export const NETWORK_SPEC = {
  id: networkId,
  name: text(NETWORK_NAME_PATTERN),
  range: networkRange,
  /** Whether the network has no connection to external networks, as with `docker network create --internal`. */
  internal: boolean,
};

/** Parses the prefixes of shared labels. Each is the first component of a label's key, in lower case. */
export const labelPrefixes = list(text(/^[a-z0-9][a-z0-9_-]{0,62}$/), LABEL_PREFIXES_MAX);

/** What `network update` can change, from feature level 8 on. A network has only the options that were ever set. */
export const NETWORK_OPTIONS = {
  /** The hosts whose programs reach the network's containers on all hosts. Empty after access was switched off. */
  hostAccess: optional(either<'all' | readonly NodeId[]>(oneOf('all'), list(nodeId, HOST_ACCESS_HOSTS_MAX))),
  /** The prefixes of the labels that proxies on all hosts can read. Empty after sharing was switched off. */
  shareLabels: optional(labelPrefixes),
  ...RESTRICTIONS,
};
export type NamedNetworkOptions = ObjectOf<typeof NETWORK_OPTIONS>;

export const NAMED_NETWORK = {
  ...NETWORK_SPEC,
  ...NETWORK_OPTIONS,
  /**
   * The hosts that have not confirmed the removal of this network yet; empty while it is in use. Its name is free as soon
   * as the removal starts, its range only after the last confirmation.
   */
  removingOn: list(nodeId, LEASES_MAX),
};
export const namedNetwork = object(NAMED_NETWORK);
export type NamedNetwork = Parsed<typeof namedNetwork>;
export const namedNetworks = list(namedNetwork, NETWORKS_MAX);

export function isRemoved({ removingOn }: NamedNetwork): boolean {
  return removingOn.length > 0;
}

/** Whether the programs of this host reach the network's containers on other hosts. */
export function hasHostAccess({ hostAccess }: NamedNetworkOptions, host: NodeId): boolean {
  return hostAccess === 'all' || hostAccess?.includes(host) === true;
}

export function isOpenToHosts({ hostAccess = [] }: NamedNetworkOptions): boolean {
  return hostAccess === 'all' || hostAccess.length > 0;
}

export function sharesLabels(network: NamedNetwork): boolean {
  return !isRemoved(network) && (network.shareLabels ?? []).length > 0;
}

export function hasOptions(network: NamedNetworkOptions): boolean {
  return Object.keys(NETWORK_OPTIONS).some((key) => key in network);
}

/** The part of the state that says which host has which addresses. */
export interface NetworkSlices {
  readonly networks: readonly NamedNetwork[];
  readonly slots: ReadonlyMap<NodeId, number>;
}

/**
 * The slot of a host: the number that selects its slice of every network. Slots count from 1, as subnets do, so
 * that no slice contains the range's base address.
 */
export const hostSlot = object({ nodeId, slot: integer(1, LEASES_MAX) });
export type HostSlot = Parsed<typeof hostSlot>;

/** The named networks and the slots of all hosts, as the data plane gets them. */
export const networksView = openObject({
  list: namedNetworks,
  slots: list(hostSlot, LEASES_MAX),
  /** The ids of the networks that have service addresses; left out if none has. */
  withServices: optional(list(networkId, NETWORKS_MAX)),
});
export type NetworksView = Parsed<typeof networksView>;

/** The prefix length of a range's slices: 24, or longer if the range would have fewer than 16 slices otherwise. */
export function sliceLength(range: Cidr): number {
  return Math.max(24, cidrLength(range) + 4);
}

/** The number of hosts that get a slice of even the smallest network. */
export const HOST_CAPACITY_MIN = 15;

/** The number of hosts that get a slice of a range. */
export function hostCapacity(range: Cidr): number {
  return 2 ** (sliceLength(range) - cidrLength(range)) - 1;
}

/** The capacity of the smallest range that has a slice for this slot: 15, 31, 63 and so on. */
export function smallestCapacityFor(slot: number): number {
  let capacity = HOST_CAPACITY_MIN;
  while (capacity < slot) capacity = 2 * capacity + 1;
  return capacity;
}

/** The slice of a range for the host with this slot; null if the range is too small to have one. */
export function sliceOf(range: Cidr, slot: number): Cidr | null {
  if (slot > hostCapacity(range)) return null;
  const length = sliceLength(range);
  return cidrOf(ipFromBigInt(4, ipToBigInt(cidrBase(range)) + (BigInt(slot) << BigInt(32 - length))), length);
}

/** The address of a host's bridge in its slice. */
export function gatewayOf(slice: Cidr): Ip {
  return ipAdd(cidrBase(slice), 1);
}

/** The prefix of the bridges of all named networks. No other interface of tsflannel starts with it. */
export const BRIDGE_PREFIX = 'tsfl-';

/** The name of a network's bridge on every host. It has the 15 characters that Linux allows. */
export function bridgeOf({ id }: Pick<NamedNetwork, 'id'>): string {
  return `${BRIDGE_PREFIX}${id}`;
}

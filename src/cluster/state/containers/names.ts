/** The replicated names of containers, and the differences by which a host reports changes to them. Pure. */

import {
  CONTAINER_NAMES_MAX,
  NAMED_CONTAINERS_MAX,
  NAMES_BYTES_MAX,
  NAMES_PER_CONTAINER_MAX,
  OWNED_NAMES_MAX,
} from '../../../config/limits.ts';
import { compareIp, type Ip } from '../../../lib/net/ip.ts';
import {
  boolean,
  DecodeError,
  ip,
  list,
  nullable,
  type ObjectOf,
  object,
  optional,
  type Parsed,
  type Parser,
  text,
} from '../../../lib/text/strict-json.ts';
import type { NodeId } from '../members/node-id.ts';
import { networkId } from '../networks/named-network.ts';
import { recordDigest, sizeOf } from './digest.ts';

/** A DNS label. It may also have underscores, which are common in container names. */
export const LABEL = /^[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?$/;
/** A name of several labels. */
export const DOTTED = /^(?=.{1,253}$)[a-z0-9_-]{1,63}(?:\.[a-z0-9_-]{1,63})+$/;
/** The most addresses of a container: one IPv4 and one IPv6 address each on docker0 and on the network `tsflannel`. */
export const ADDRESSES_MAX = 4;
/** The most names of a container that hosts of feature level 6 accept. */
export const LEVEL_6_NAMES_MAX = 16;

/** A container's names and addresses on one network. The addresses lie in its host's lease, or in its slice of a named network. */
const namedContainer = object({
  /** The container's names as lower-case DNS labels; its own name is the first. */
  names: notEmpty(list(text(LABEL), NAMES_PER_CONTAINER_MAX)),
  /**
   * The container's aliases that contain a dot, and on a named network its own name if that contains one. Left out if
   * there are none. Needs feature level 8.
   */
  aliases: optional(notEmpty(list(text(DOTTED), NAMES_PER_CONTAINER_MAX))),
  /** The container's addresses in order. The first identifies the container on its host. */
  addresses: notEmpty(list(ip, ADDRESSES_MAX)),
  /** The container's Compose project, or null. Stored logs below feature level 7 lack it. */
  project: optional(nullable(text(LABEL))),
  /** The id of the named network. Left out on the shared network. */
  network: optional(networkId),
  /**
   * False while the container is paused, starting or unhealthy, or is a replica that is stopping. Left out otherwise.
   */
  healthy: optional(boolean),
  /** The service of which the container is a replica, on a named network. Needs feature level 8. */
  service: optional(text(LABEL)),
});
export type NamedContainer = Parsed<typeof namedContainer>;

export const namedContainers = list(namedContainer, CONTAINER_NAMES_MAX);

/** The named containers, or the owned names, of each host. A host without any has no entry. */
type ByHost<T> = ReadonlyMap<NodeId, readonly T[]>;

/**
 * A name that is owned by a Compose project on the shared network, as `NAME.PROJECT`, or by a named network, as
 * `NAME.PROJECT.NETWORK_ID`, where the project may be empty.
 */
export type OwnedNameKey = string;

export const ownedNameKeys: Parser<readonly OwnedNameKey[]> = list(
  text(/^[a-z0-9_-]{1,63}\.([a-z0-9_-]{1,63}|[a-z0-9_-]{0,63}\.[0-9a-f]{10})$/),
  OWNED_NAMES_MAX,
);

export function ownedNameKey(project: string, name: string, network?: string): OwnedNameKey {
  return network === undefined ? `${name}.${project}` : `${name}.${project}.${network}`;
}

export function nameOfKey(key: OwnedNameKey): string {
  return key.slice(0, key.indexOf('.'));
}

export function projectOfKey(key: OwnedNameKey): string {
  return key.split('.')[1] ?? '';
}

/** The id of a key's named network; undefined for the shared network. */
export function networkOfKey(key: OwnedNameKey): string | undefined {
  return key.split('.')[2];
}

/** Whether a name has the form of a container's short id. */
export function isShortId(name: string): boolean {
  return /^[0-9a-f]{12}$/.test(name);
}

/** The changes to its named containers that a host reports. */
export const NAMES_DIFFERENCE = {
  /** New containers, and those with other names or addresses than before. */
  containers: namedContainers,
  /** The first address of each container that is gone. */
  gone: list(ip, CONTAINER_NAMES_MAX),
  /** All owned names that the host knows; left out if they have not changed. */
  services: optional(ownedNameKeys),
};
export type NamesDifference = ObjectOf<typeof NAMES_DIFFERENCE>;

/** The lowest feature level at which all hosts understand a difference. */
export function levelOfNames({ containers, services }: NamesDifference): 6 | 7 | 8 {
  if (containers.some(({ service, aliases }) => (service ?? aliases) !== undefined)) return 8;
  const isNew = ({ names, project, healthy, network }: NamedContainer): boolean =>
    [project, healthy, network].some((field) => field !== undefined) || names.length > LEVEL_6_NAMES_MAX;
  return services !== undefined || containers.some(isNew) ? 7 : 6;
}

function notEmpty<T>(parse: Parser<readonly T[]>): Parser<readonly T[]> {
  return (value) => {
    const values = parse(value);
    if (values.length === 0) throw new DecodeError('empty');
    return values;
  };
}

/** The key of a container on its host: its first address. */
function containerKey({ addresses: [first] }: NamedContainer): Ip {
  if (first === undefined) throw new TypeError('the container has no address');
  return first;
}

/** The changes that lead from one list of a host's containers to another. */
export function differenceBetween(
  before: readonly NamedContainer[],
  after: readonly NamedContainer[],
): NamesDifference {
  const old = new Map(before.map((container) => [containerKey(container), recordDigest(container)]));
  const containers = after.filter((one) => old.get(containerKey(one)) !== recordDigest(one));
  const kept = new Set(after.map(containerKey));
  return { containers, gone: [...old.keys()].filter((key) => !kept.has(key)) };
}

export function applyDifference(
  before: readonly NamedContainer[],
  { containers, gone }: NamesDifference,
): readonly NamedContainer[] {
  const replaced = new Set([...gone, ...containers.map(containerKey)]);
  const kept = before.filter((container) => !replaced.has(containerKey(container)));
  return [...kept, ...containers].sort(compareContainers);
}

/** Orders the containers in a host's list, by their first addresses. */
export function compareContainers(a: NamedContainer, b: NamedContainer): number {
  return compareIp(containerKey(a), containerKey(b));
}

/** A copy of `lists` with the list of one host replaced. A host with an empty list gets no entry. */
export function withHost<T>(lists: ByHost<T>, nodeId: NodeId, list: readonly T[]): ByHost<T> {
  const next = new Map(lists);
  if (list.length === 0) next.delete(nodeId);
  else next.set(nodeId, list);
  return next;
}

/** True if the names of all hosts together are more than the cluster keeps. */
export function exceedsLimits(names: ByHost<NamedContainer>, services: ByHost<OwnedNameKey>): boolean {
  const count = names.values().reduce((sum, list) => sum + list.length, 0);
  const bytes = [...names.values(), ...services.values()].reduce((sum, list) => sum + sizeOf(list), 0);
  return count > NAMED_CONTAINERS_MAX || bytes > NAMES_BYTES_MAX;
}

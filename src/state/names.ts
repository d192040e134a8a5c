/** The replicated names of containers, and the differences by which a host reports changes to them. Pure. */
import {
  CONTAINER_NAMES_MAX,
  NAMED_CONTAINERS_MAX,
  NAMES_BYTES_MAX,
  NAMES_PER_CONTAINER_MAX,
} from '../config/limits.ts';
import {
  canonicalJson,
  DecodeError,
  ip,
  list,
  type ObjectOf,
  object,
  type Parsed,
  type Parser,
  text,
} from '../config/strict-json.ts';
import { compareIp, type Ip } from '../net/ip.ts';
import type { NodeId } from './lease.ts';

/** A DNS label. It may also have underscores, which are common in container names. */
export const LABEL = /^[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?$/;
/** The most addresses of a container: one IPv4 and one IPv6 address each on docker0 and on the network `tsflannel`. */
const ADDRESSES_MAX = 4;

/** A container's names, and its addresses, which lie in its host's lease. */
const namedContainer = object({
  /** The container's names as lower-case DNS labels; its own name is the first. */
  names: notEmpty(list(text(LABEL), NAMES_PER_CONTAINER_MAX)),
  /** The container's addresses in order. The first identifies the container on its host. */
  addresses: notEmpty(list(ip, ADDRESSES_MAX)),
});
export type NamedContainer = Parsed<typeof namedContainer>;

export const namedContainers = list(namedContainer, CONTAINER_NAMES_MAX);

/** The named containers of each host. A host without any has no entry. */
export type NamesByHost = ReadonlyMap<NodeId, readonly NamedContainer[]>;

/** The changes to its named containers that a host reports. */
export const NAMES_DIFFERENCE = {
  /** New containers, and those with other names or addresses than before. */
  containers: namedContainers,
  /** The first address of each container that is gone. */
  gone: list(ip, CONTAINER_NAMES_MAX),
};
export type NamesDifference = ObjectOf<typeof NAMES_DIFFERENCE>;

function notEmpty<T>(parse: Parser<readonly T[]>): Parser<readonly T[]> {
  return (value) => {
    const values = parse(value);
    if (values.length === 0) throw new DecodeError('empty');
    return values;
  };
}

/** The key of a container on its host: its first address. */
function containerKey({ addresses: [first] }: NamedContainer): Ip {
  if (first === undefined) throw new TypeError('a container without an address');
  return first;
}

/** The changes that lead from one list of a host's containers to another. */
export function differenceBetween(
  before: readonly NamedContainer[],
  after: readonly NamedContainer[],
): NamesDifference {
  const old = new Map(before.map((container) => [containerKey(container), canonicalJson(container)]));
  const containers = after.filter((one) => old.get(containerKey(one)) !== canonicalJson(one));
  const kept = new Set(after.map(containerKey));
  return { containers, gone: [...old.keys()].filter((key) => !kept.has(key)) };
}

export function applyDifference(
  before: readonly NamedContainer[],
  { containers, gone }: NamesDifference,
): readonly NamedContainer[] {
  const replaced = new Set([...gone, ...containers.map(containerKey)]);
  const kept = before.filter((container) => !replaced.has(containerKey(container)));
  return [...kept, ...containers].sort((a, b) => compareIp(containerKey(a), containerKey(b)));
}

/** A copy of `names` with the containers of one host replaced. A host without any gets no entry. */
export function withNames(
  names: NamesByHost,
  nodeId: NodeId,
  containers: readonly NamedContainer[],
): NamesByHost {
  const next = new Map(names);
  if (containers.length === 0) next.delete(nodeId);
  else next.set(nodeId, containers);
  return next;
}

/** True if the names of all hosts together are more than the cluster keeps. */
export function exceedsLimits(names: NamesByHost): boolean {
  const lists = [...names.values()];
  const count = lists.reduce((sum, list) => sum + list.length, 0);
  const bytes = lists.reduce((sum, list) => sum + sizeOf(list), 0);
  return count > NAMED_CONTAINERS_MAX || bytes > NAMES_BYTES_MAX;
}

/**
 * Cache of the JSON size of each list of containers. Lists are replaced and never changed, so each is measured once.
 */
const sizes = new WeakMap<readonly NamedContainer[], number>();

function sizeOf(containers: readonly NamedContainer[]): number {
  const known = sizes.get(containers);
  if (known !== undefined) return known;
  const size = canonicalJson(containers).length;
  sizes.set(containers, size);
  return size;
}

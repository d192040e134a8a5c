/** The names of a host's containers, and what has changed in them, with their strict readers. Pure. */
import { CONTAINER_NAMES_MAX, NAMES_PER_CONTAINER_MAX } from '../config/limits.ts';
import {
  canonicalJson,
  DecodeError,
  type Fields,
  ip,
  list,
  type Parser,
  record,
  text,
} from '../config/strict-json.ts';
import { compareIp, type Ip } from '../net/ip.ts';
import type { NodeId } from './lease.ts';

/** A container with its addresses in the lease of its host. */
export interface NamedContainer {
  /** The container's names as lower-case DNS labels, at least one; its own name is the first. */
  readonly names: readonly string[];
  /** The container's addresses in order, at least one. The first identifies the container on its host. */
  readonly addresses: readonly Ip[];
}

/** The named containers of each host. A host without any has no entry. */
export type NamesByHost = ReadonlyMap<NodeId, readonly NamedContainer[]>;

/** The changes to its named containers that a host reports. */
export interface NamesDifference {
  /** New containers, and those with other names or addresses than before. */
  readonly containers: readonly NamedContainer[];
  /** The first address of each container that is gone. */
  readonly gone: readonly Ip[];
}

/** A label of DNS, with the underscore that names of containers often have. */
export const LABEL: RegExp = /^[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?$/;
/** Most addresses of a container: on docker0 and on the network `tsflannel`, in each family. */
const ADDRESSES_MAX = 4;

const namedContainer: Parser<NamedContainer> = record((fields) => ({
  names: notEmpty(fields.get('names', list(text(LABEL), NAMES_PER_CONTAINER_MAX))),
  addresses: notEmpty(fields.get('addresses', list(ip, ADDRESSES_MAX))),
}));

export const namedContainers: Parser<readonly NamedContainer[]> = list(namedContainer, CONTAINER_NAMES_MAX);

export function readDifference(fields: Fields): NamesDifference {
  return {
    containers: fields.get('containers', namedContainers),
    gone: fields.get('gone', list(ip, CONTAINER_NAMES_MAX)),
  };
}

function notEmpty<T>(values: readonly T[]): readonly T[] {
  if (values.length === 0) throw new DecodeError('empty');
  return values;
}

/** The key of a container on its host: its first address. */
export function containerKey({ addresses: [first] }: NamedContainer): Ip {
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

/**
 * What hosts share about their containers on networks with `--share-labels`. Its size limit is separate from that of DNS
 * names. Pure.
 */
import {
  CONTAINER_LABELS_BYTES_MAX,
  HOST_LABELS_BYTES_MAX,
  LABELS_BYTES_MAX,
} from '../../../config/limits.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import {
  array,
  ip,
  nullable,
  object,
  oneOf,
  type Parsed,
  stringMap,
  text,
} from '../../../lib/text/strict-json.ts';
import type { NodeId } from '../members/node-id.ts';
import { type NetworkSlices, networkId, sharesLabels, sliceOf } from '../networks/named-network.ts';
import { sizeOf } from './digest.ts';

export const containerId = text(/^[0-9a-f]{12,64}$/);
export const sharedContainer = object({
  id: containerId,
  name: text(/^[\w.-]{1,255}$/),
  /**
   * The container's address. A sidecar has that of the container whose network namespace it shares, which
   * needs feature level 9.
   */
  address: ip,
  health: nullable(oneOf('starting', 'healthy', 'unhealthy')),
});
export type SharedContainer = Parsed<typeof sharedContainer>;

/** The containers of one host and network that have the same labels and exposed ports, as replicas do. */
export const labelGroup = object({
  network: networkId,
  labels: stringMap,
  ports: array(text(/^\d{1,5}\/(tcp|udp|sctp)$/)),
  containers: array(sharedContainer),
});
export type LabelGroup = Parsed<typeof labelGroup>;
export const labelGroups = array(labelGroup);

const ALWAYS_SHARED = /^com\.docker\.compose\.(project|service)$/;

/**
 * Whether the first component of a label's key is one of `prefixes`. Case is ignored, as by Traefik, and `caddy_0` counts
 * as `caddy`. Otherwise a proxy could get a route's labels without those of its middleware.
 */
export function hasPrefix(key: string, prefixes: readonly string[]): boolean {
  const [first = ''] = key.toLowerCase().split('.', 1);
  return prefixes.includes(first) || prefixes.includes(first.replace(/_\d+$/, ''));
}

/** The labels to share; the same object if that is all of them. */
export function selectLabels(labels: LabelGroup['labels'], prefixes: readonly string[]): typeof labels {
  const all = Object.entries(labels);
  const shared = all.filter(([key]) => hasPrefix(key, prefixes) || ALWAYS_SHARED.test(key));
  return shared.length === all.length ? labels : Object.fromEntries(shared);
}

/**
 * Whether a group's network, labels and ports are within the size limit for one container. The limit is per container
 * because a listing of containers repeats these fields for each one.
 */
export const fitsContainer: (group: Omit<LabelGroup, 'containers'>) => boolean = cached(
  ({ network, labels, ports }) => sizeOf([{ network, labels, ports }]) <= CONTAINER_LABELS_BYTES_MAX,
);

/**
 * The number of sidecars: containers that have another container's address. The number of all other
 * containers is limited by the host's slices.
 */
export function countSidecars(groups: readonly LabelGroup[]): number {
  const addresses = groups.flatMap(({ containers }) => containers.map(({ address }) => address));
  return addresses.length - new Set(addresses).size;
}

/**
 * The part of a host's groups that may be shared: those on networks with `--share-labels`, with addresses in that host's
 * slices, and only the selected labels.
 */
export function allowedGroups(
  { networks, slots }: NetworkSlices,
  host: NodeId,
  groups: readonly LabelGroup[],
): readonly LabelGroup[] {
  const slot = slots.get(host);
  return groups.flatMap((group) => {
    const network = networks.find((each) => each.id === group.network && sharesLabels(each));
    const slice = network && slot && sliceOf(network.range, slot);
    if (!slice || !group.containers.every(({ address }) => cidrContains(slice, address))) return [];
    const labels = selectLabels(group.labels, network.shareLabels ?? []);
    return labels === group.labels ? group : { ...group, labels };
  });
}

/** The bytes of JSON that a host's groups may take beside those of the other hosts. */
export function roomFor(labels: ReadonlyMap<NodeId, readonly LabelGroup[]>, host: NodeId): number {
  let usedByOthers = 0;
  for (const [other, groups] of labels) if (other !== host) usedByOthers += sizeOf(groups);
  return Math.min(HOST_LABELS_BYTES_MAX, LABELS_BYTES_MAX - usedByOthers);
}

/** What hosts share about their containers on networks with `--share-labels`. It has a budget apart from DNS names. Pure. */
import { CONTAINER_LABELS_BYTES_MAX, HOST_LABELS_BYTES_MAX, LABELS_BYTES_MAX } from '../../config/limits.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { array, ip, nullable, object, oneOf, type Parsed, stringMap, text } from '../../lib/strict-json.ts';
import { type NamedNetwork, networkId, sharesLabels, sliceOf } from './named-network.ts';
import { sizeOf } from './names.ts';
import type { NodeId } from './node-id.ts';

const container = object({
  id: text(/^[0-9a-f]{12,64}$/),
  name: text(/^[\w.-]{1,255}$/),
  address: ip,
  health: nullable(oneOf('starting', 'healthy', 'unhealthy')),
});
const [ports, containers] = [array(text(/^\d{1,5}\/(tcp|udp|sctp)$/)), array(container)];
/** The containers of one host and network that have the same labels and exposed ports, as replicas do. */
export const labelGroup = object({ network: networkId, labels: stringMap, ports, containers });
export type LabelGroup = Parsed<typeof labelGroup>;
export const labelGroups = array(labelGroup);

/** The labels to share. Case is ignored, as by Traefik, and `caddy_0` counts as `caddy`, so that no route lacks its middleware. */
export function selectLabels(labels: LabelGroup['labels'], prefixes: readonly string[]): typeof labels {
  const isShared = ([key]: readonly [string, string]): boolean => {
    const [first = ''] = key.toLowerCase().split('.', 1);
    const hasPrefix = prefixes.includes(first) || prefixes.includes(first.replace(/_\d+$/, ''));
    return hasPrefix || /^com\.docker\.compose\.(project|service)$/.test(key);
  };
  return Object.fromEntries(Object.entries(labels).filter(isShared));
}

/** Whether what the containers of a group have in common is within the limit. A list repeats it for each of them. */
export function fitsContainer({ network, labels, ports }: LabelGroup): boolean {
  return sizeOf([{ network, labels, ports }]) <= CONTAINER_LABELS_BYTES_MAX;
}

/** The part of a host's groups that their networks share, with addresses in that host's slices. */
export function allowedGroups(
  {
    networks,
    slots,
  }: { readonly networks: readonly NamedNetwork[]; readonly slots: ReadonlyMap<NodeId, number> },
  host: NodeId,
  groups: readonly LabelGroup[],
): readonly LabelGroup[] {
  const slot = slots.get(host);
  return groups.flatMap((group) => {
    const network = networks.find((each) => each.id === group.network && sharesLabels(each));
    const slice = network && slot && sliceOf(network.range, slot);
    if (!slice || !group.containers.every(({ address }) => cidrContains(slice, address))) return [];
    return { ...group, labels: selectLabels(group.labels, network.shareLabels ?? []) };
  });
}

/** The bytes of JSON that a host's groups may take beside those of the other hosts. */
export function roomFor(labels: ReadonlyMap<NodeId, readonly LabelGroup[]>, host: NodeId): number {
  const used = [...labels].reduce((sum, [other, groups]) => sum + (other === host ? 0 : sizeOf(groups)), 0);
  return Math.min(HOST_LABELS_BYTES_MAX, LABELS_BYTES_MAX - used);
}

/** Chooses what this host shares about its containers. One that is over a limit is left out whole. Pure. */
import type { NamedNetwork } from '../../cluster/state/named-network.ts';
import {
  fitsContainer,
  type LabelGroup,
  labelGroup,
  selectLabels,
} from '../../cluster/state/shared-labels.ts';
import { accepts, canonicalJson } from '../../lib/strict-json.ts';
import type { EngineContainer } from '../../runtime/containers/containers.ts';
import type { LocalContainer } from '../announce/local-containers.ts';

/** `leftOut` has the names of the containers that are over a limit. */
export function ownGroups(
  local: readonly Pick<LocalContainer, 'id' | 'isPublished' | 'attachments'>[],
  containers: readonly EngineContainer[],
  networks: readonly Pick<NamedNetwork, 'id' | 'shareLabels'>[],
  roomBytes: number,
): { readonly groups: readonly LabelGroup[]; readonly leftOut: readonly string[] } {
  const attachments = new Map(local.map((each) => [each.id, each.isPublished ? each.attachments : []]));
  const [groups, leftOut] = [new Map<string, LabelGroup>(), new Set<string>()];
  let usedBytes = '[]'.length;
  // Docker lists the newest first. A new container must not take the room of an older one.
  for (const { id, name, state, details, summary, isStopping } of containers.toReversed())
    for (const { network, addresses } of attachments.get(id) ?? []) {
      const [prefixes, address] = [networks.find((each) => each.id === network)?.shareLabels, addresses[0]];
      if (!network || !prefixes || !address || !details || state !== 'running' || isStopping) continue;
      const labels = selectLabels(details.labels ?? {}, prefixes);
      const common = { network, labels, ports: details.exposedPorts.toSorted() };
      const key = canonicalJson(common);
      const container = { id, name, address, health: summary?.health ?? null };
      const group = { ...common, containers: [...(groups.get(key)?.containers ?? []), container] };
      const bytes = Buffer.byteLength(`${canonicalJson(groups.has(key) ? container : group)},`);
      const fits = fitsContainer(group) && usedBytes + bytes <= roomBytes;
      if (fits && details.labels && accepts(labelGroup, { ...common, containers: [container] })) {
        groups.set(key, group);
        usedBytes += bytes;
      } else leftOut.add(name);
    }
  return { groups: [...groups.values()], leftOut: [...leftOut] };
}

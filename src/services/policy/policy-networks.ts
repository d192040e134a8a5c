/** The networks that have a policy, each with its containers. Pure. */

import type { ContainerIdentity } from '../../cluster/state/identities.ts';
import { hasPolicy } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/group-by.ts';
import { cached } from '../../lib/immutable.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import { type NetworkWithSlice, networkAt } from '../catalog/container-networks.ts';

export interface PolicyNetwork extends NetworkWithSlice {
  readonly local: readonly ContainerIdentity[];
  /** Those of lost hosts too: their connections may outlast the outage. */
  readonly remote: readonly ContainerIdentity[];
}

/** Those that are routed on this host. The range of another may belong to its LAN. */
export function policyNetworks(catalog: Catalog): readonly PolicyNetwork[] {
  return allPolicyNetworks(catalog).filter(({ id }) => catalog.settings.policedNetworks.includes(id));
}

export function allPolicyNetworks({ settings, hosts }: Catalog): readonly PolicyNetwork[] {
  const { named } = settings.networks;
  return named.filter(hasPolicy).map((network) => {
    const on = ({ identities }: CatalogHost): readonly ContainerIdentity[] =>
      byNetwork(named)(identities).get(network.id) ?? [];
    return {
      ...network,
      local: hosts.filter(({ isOwn }) => isOwn).flatMap(on),
      remote: hosts.filter(({ isOwn }) => !isOwn).flatMap(on),
    };
  });
}

const byNetwork = cached((networks: readonly NetworkWithSlice[]) =>
  cached((identities: readonly ContainerIdentity[]) =>
    groupBy(identities, ({ address }) => networkAt(networks, address)?.id),
  ),
);

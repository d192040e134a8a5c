/** The networks that have a policy, each with its containers. Pure. */

import type { ContainerIdentity } from '../../cluster/state/containers/identities.ts';
import { hasPolicy } from '../../config/restrictions.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached, concat, NONE } from '../../lib/collections/immutable.ts';
import type { Catalog, CatalogHost } from '../catalog/catalog.ts';
import { type NetworkWithSlice, networkAt } from '../catalog/container-networks.ts';
import { networkGrants, ownGrants, selectorsOf } from '../catalog/permissions.ts';
import { type Closure, closuresOn } from '../catalog/unconfirmed.ts';

export interface PolicyNetwork extends NetworkWithSlice {
  readonly local: readonly ContainerIdentity[];
  /**
   * The containers of other hosts. Those of lost hosts are included, because their connections may outlast
   * the outage.
   */
  readonly remote: readonly ContainerIdentity[];
  /** The local addresses that are closed to other hosts. */
  readonly closures?: readonly Closure[];
}

/**
 * The networks that have a policy and that this host routes. Unrouted networks are left out, because their ranges may
 * belong to the host's LAN.
 */
export function policyNetworks(catalog: Catalog): readonly PolicyNetwork[] {
  return allPolicyNetworks(catalog).filter(({ id }) => catalog.settings.policedNetworks.includes(id));
}

export function allPolicyNetworks(catalog: Catalog): readonly PolicyNetwork[] {
  return catalog.settings.networks.named.filter(hasPolicy).map((network) => {
    const { local, remoteByHost } = containersOn(catalog, network);
    return { ...network, local, remote: concat(remoteByHost), closures: closuresOn(catalog, network) };
  });
}

/**
 * Like `policyNetworks`, with only those remote containers that this host's rules name: the clients and servers of
 * local ones. No other packets pass this host.
 */
export function networksWithPeers(catalog: Catalog): readonly PolicyNetwork[] {
  const { networks, policedNetworks } = catalog.settings;
  const policed = networks.named.filter(({ id }) => policedNetworks.includes(id));
  return policed.map((network) => {
    const { local, remoteByHost } = containersOn(catalog, network);
    const peersAmong = peerFilter(network)(local);
    return {
      ...network,
      local,
      remote: concat(remoteByHost.map(peersAmong)),
      closures: closuresOn(catalog, network),
    };
  });
}

type Identities = readonly ContainerIdentity[];

function containersOn(
  { settings, hosts }: Catalog,
  { id }: NetworkWithSlice,
): { readonly local: Identities; readonly remoteByHost: readonly Identities[] } {
  const split = byNetwork(settings.networks.named);
  const on = (host: CatalogHost | undefined): Identities => split(host?.identities ?? NONE).get(id) ?? NONE;
  return {
    local: on(hosts.find(({ isOwn }) => isOwn)),
    remoteByHost: hosts.filter(({ isOwn }) => !isOwn).map(on),
  };
}

const peerFilter = cached((network: NetworkWithSlice) =>
  cached((local: Identities) => {
    const localSelectors = new Set(local.flatMap(selectorsOf));
    const grants = [...networkGrants(network), ...local.flatMap(ownGrants)];
    const accepted = new Set(grants.map(({ selector }) => selector));
    const isClient = (remote: ContainerIdentity): boolean =>
      selectorsOf(remote).some((selector) => accepted.has(selector));
    // Ignore the network-wide `--allow-from` here: its rules match any server, and need no server addresses.
    const isServer = (remote: ContainerIdentity): boolean =>
      ownGrants(remote).some(({ selector }) => localSelectors.has(selector));
    return cached((remote: Identities) => remote.filter((each) => isClient(each) || isServer(each)));
  }),
);

const byNetwork = cached((networks: readonly NetworkWithSlice[]) =>
  cached((identities: readonly ContainerIdentity[]) =>
    groupBy(identities, ({ address }) => networkAt(networks, address)?.id),
  ),
);

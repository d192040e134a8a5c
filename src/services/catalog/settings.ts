/** Derives the catalog's settings from the leases that the data plane uses. Pure. */

import { type LeaseSnapshot, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { sharesLabels } from '../../cluster/state/networks/named-network.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { hasPolicy } from '../../config/restrictions.ts';
import type { CatalogSettings } from './catalog.ts';
import { containerNetworks } from './container-networks.ts';

export interface SettingsInputs {
  /** The data plane's leases. They are never older than the Raft replica's state, and exist without a replica too. */
  readonly snapshot: LeaseSnapshot<NetworkConfig> | null;
  /** The ids of the named networks that this host routes. The range of any other network may belong to its LAN. */
  readonly routed: { has(id: string): boolean };
  /** The agent's option `--names`. */
  readonly wantsDns: boolean;
  /** Whether the container runtime has a DNS server on each gateway, as Podman does. */
  readonly hasDnsOnBridges: boolean;
}

export function catalogSettings({
  snapshot,
  routed,
  wantsDns,
  hasDnsOnBridges,
}: SettingsInputs): CatalogSettings {
  const { config, own = null, draining = [], networks: named } = snapshot ?? {};
  const isRouting = own !== null && config?.Backend.Type !== 'alloc';
  const networks = containerNetworks(snapshot);
  return {
    subnets: isRouting ? [own, ...draining].flatMap(subnetsOf) : [],
    // With Podman, list no gateways, so that no query is forwarded to another network's gateway. Podman's DNS server
    // there would respond with that network's names.
    networks: hasDnsOnBridges ? { ...networks, gateways: [] } : networks,
    balancedNetworks: named?.withServices?.filter((id) => routed.has(id)) ?? [],
    policedNetworks: networks.named
      .filter(hasPolicy)
      .map(({ id }) => id)
      .filter((id) => routed.has(id)),
    sharingNetworks: named?.list.filter(sharesLabels) ?? [],
    hasDns: isRouting && wantsDns && config?.Names !== false,
    allowsCrossProject: config?.CrossProjectNames !== false,
    ...(snapshot?.ports && { ports: snapshot.ports }),
  };
}

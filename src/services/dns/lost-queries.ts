/** Finds the containers whose DNS queries never pass this host, so that they resolve only local names. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { dnsAddressOf } from '../../config/domain.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { ListedContainer } from '../../runtime/containers/containers.ts';
import { defaultRouteNetwork, isOnLan } from '../../runtime/containers/default-route.ts';
import type { EngineNetwork } from '../../runtime/engine/engine.ts';
import type { NetworkWithSlice } from '../catalog/container-networks.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

export interface DockerFacts {
  readonly containers: readonly ListedContainer[];
  readonly networks: readonly EngineNetwork[];
  readonly named: readonly NetworkWithSlice[];
  /** Whether Docker sends the queries of containers without `dns` from the host's network namespace. */
  readonly forwardsFromHost: boolean;
  /** Whether Docker forwards queries from the host's namespace even for containers on internal networks. */
  readonly forwardsInternal: boolean;
}

/** The problems for containers whose default route, and so their DNS queries, bypass this host. */
export function bypassProblems(clients: readonly LocalContainer[], facts: DockerFacts): readonly Problem[] {
  if (!facts.networks.some(isOnLan)) return [];
  const networks = new Map(facts.networks.map((network) => [network.id, network]));
  const gateways = new Set<string>(facts.named.map(({ gateway }) => gateway));
  const followsDefaultRoute = ({ dnsServers: [first] }: LocalContainer): boolean =>
    first === undefined ? !facts.forwardsFromHost : !gateways.has(first);
  const members = clients.filter((each) => each.isRunning && each.networks.length > 0);
  const ids = new Set(members.filter(followsDefaultRoute).map(({ id }) => id));
  const affected = facts.containers.filter(({ id }) => ids.has(id));
  return [...groupBy(affected, (each) => defaultRouteNetwork(each, networks))].flatMap(([network, same]) =>
    network !== undefined && isOnLan(network)
      ? problem('names-bypass-host', { network: network.name, containers: same.map(({ name }) => name) })
      : [],
  );
}

/** The DNS server that a container on internal networks needs and lacks; null if it lacks none. */
export function missingDnsServer(
  client: LocalContainer,
  { named, forwardsInternal }: DockerFacts,
): string | null {
  const { isInternal, dnsServers, networks } = client;
  if (!isInternal || (forwardsInternal && dnsServers.length === 0)) return null;
  const own = named.filter(({ id }) => networks.includes(id));
  const usable = own.flatMap(({ range, gateway }) => [dnsAddressOf(range), gateway]);
  return usable.some((address) => dnsServers.includes(address)) ? null : (usable[0] ?? null);
}

/** Collects the state of this host that `why` depends on. Changes nothing. */

import { hasHostAccess, type NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import type { Enforcement, HostState } from '../../../diagnose/why/observations.ts';
import { BRIDGE_FILTER } from '../../../linux/proc/sysctl.ts';
import { containerNetworks } from '../../../services/catalog/container-networks.ts';
import type { AgentParts, CoreParts, LocalParts } from '../../extras/agent-parts.ts';
import { brokenBridges } from '../../extras/host-bridges.ts';
import { hostEnvironment } from '../../extras/host-egress.ts';

export async function observeHost(agent: AgentParts): Promise<HostState> {
  const { dataPlane, kernel, system, options } = agent.network;
  const { services, firewalld } = agent.extras;
  const [{ addresses }, environment, bridgeFilter] = await Promise.all([
    kernel.interfaces(),
    hostEnvironment(agent),
    system.sysctls.read(BRIDGE_FILTER[4]),
    firewalld?.catchUp(),
  ]);
  const named = dataPlane.snapshot?.networks?.list ?? [];
  return {
    name: options.name,
    networks: dataPlane.networks.list,
    ranges: containerNetworks(dataPlane.snapshot),
    catalog: services?.catalog ?? null,
    addresses,
    brokenBridges: brokenBridges(agent),
    allowedSources: dataPlane.snapshot?.config.AllowedSources ?? [],
    environment,
    firewalld: agent.extras.strictForwarding.current,
    filtersBridges: bridgeFilter === '1',
    enforcement: new Map(named.map(({ id }) => [id, enforcementOn(agent, id)])),
    accessCommands: new Map(named.map((network) => [network.id, hostAccessCommand(agent, network)])),
  };
}

function enforcementOn(agent: LocalParts, id: string): Enforcement {
  const { enforcer, egress } = agent.extras;
  const { dataPlane } = agent.network;
  return {
    policy: enforcer?.failureOn([id]) ?? null,
    egress: dataPlane.networkRulesFailure,
    projectEgress: egress.failureOn(id),
  };
}

/** The command that gives this host access to a network; null if it has access. */
export function hostAccessCommand(agent: CoreParts, network: NamedNetwork): string | null {
  const { connectedReplica: replica, nodeId } = agent.cluster;
  const { options } = agent.network;
  const { hostAccess = [], name } = network;
  if (hostAccess === 'all' || hasHostAccess(network, nodeId)) return null;
  // `--host-access` replaces the whole list, so repeat the listed hosts that are still members.
  const others = hostAccess.flatMap((host) => replica?.state?.members.get(host)?.name ?? []);
  return `"tsflannel network update ${name} --host-access=${[...others, options.name].join(',')}"`;
}

/** `tsflannel names`: the containers and hosts that have DNS names. */

import type { NameEntry } from '../../../api/answers.ts';
import type { Params } from '../../../api/protocol.ts';
import { agentsRunning } from '../../../services/catalog/liveness/agent-watch.ts';
import { normaliseName } from '../../../services/catalog/name-grammar.ts';
import type { Directory } from '../../../services/dns/resolve/directory.ts';
import { targetsOfTypedName } from '../../../services/dns/resolve/network-lookup.ts';
import {
  addressesOf,
  announcedProject,
  type ContainerTarget,
  containerOf,
  fullName,
  hostOf,
  isReachable,
  namesOf,
  type Target,
} from '../../../services/dns/resolve/target.ts';
import { type AgentParts, requireExtra } from '../../extras/agent-parts.ts';
import { listServices } from '../../extras/service-list.ts';

/**
 * Lists the containers, hosts and services that have a DNS name, or only those called `name`, in any project and
 * network. Targets on unreachable hosts are left out, or with `withUnreachable` listed last.
 */
export async function listNames(
  agent: AgentParts,
  { name, withUnreachable }: Params<'names'>,
  signal: AbortSignal,
): Promise<readonly NameEntry[]> {
  const names = agent.extras.services && requireExtra(agent.extras.names, 'DNS');
  const { connectedReplica: replica } = agent.cluster;
  if (names === undefined) return [];
  const { directory } = names.scope;
  // Update DNS first, because a script may resolve a name as soon as it is listed.
  await names.flush();
  const targets = name === null ? directory.targets : targetsNamed(directory, name);
  const unreachable = withUnreachable ? targets.filter((target) => !isReachable(target)) : [];
  const shown = [...targets.filter(isReachable), ...unreachable];
  const hosts = new Set(shown.filter(isRemoteContainer).map(({ host }) => host.nodeId));
  const services = new Map(listServices(agent).map((service) => [service.address, service]));
  const running = replica && (await agentsRunning(replica, [...hosts], signal));
  return shown.map((target) => {
    const service = target.kind === 'service' && services.get(target.service.address);
    return {
      name: fullName(target),
      kind: target.kind,
      names: namesOf(target),
      nodeName: hostOf(target)?.names[0] ?? '',
      addresses: addressesOf(target),
      project: announcedProject(target) ?? null,
      network: directory.networkOf(target),
      healthy: containerOf(target)?.healthy !== false,
      confirmed: !isRemoteContainer(target) || running?.get(target.host.nodeId) === true,
      ...(service && { service }),
    };
  });
}

/** The holders of a name, followed by their service if it has the same name. */
function targetsNamed(directory: Directory, typed: string): readonly Target[] {
  const holders = targetsOfTypedName(directory, typed);
  const containers = holders.map(containerOf);
  const services = directory
    .servicesNamed(normaliseName(typed))
    .filter(({ project, replicas }) =>
      replicas.some(({ container }) => container.project === project && containers.includes(container)),
    );
  return [...holders, ...services.map((service): Target => ({ kind: 'service', service }))];
}

function isRemoteContainer(target: Target): target is ContainerTarget {
  return target.kind === 'container' && !target.host.isOwn;
}

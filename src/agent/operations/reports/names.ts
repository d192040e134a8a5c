/** `tsflannel names`: the containers and hosts that have DNS names. */
import type { NameEntry } from '../../../api/answers.ts';
import type { Params } from '../../../api/protocol.ts';
import { agentsRunning } from '../../../services/dns/agent-watch.ts';
import {
  addressesOf,
  type Directory,
  fullName,
  serviceOf,
  type Target,
} from '../../../services/dns/resolve/directory.ts';
import { targetsOfTypedName } from '../../../services/dns/resolve/network-lookup.ts';
import type { RunningAgent } from '../operation.ts';
import { listServices } from './services.ts';

/**
 * Lists everything that has a name, or all that holds `name`, in any project and network.
 * Targets on unreachable hosts are left out, or with `withUnreachable` listed last.
 */
export async function listNames(
  agent: RunningAgent,
  { name, withUnreachable }: Params<'names'>,
  signal: AbortSignal,
): Promise<readonly NameEntry[]> {
  const { names, replica } = agent;
  if (names === null) return [];
  const { directory } = names.scope;
  // A script may wait for a name to be listed, and then use it.
  await names.flush();
  const targets = name === null ? allTargets(directory) : targetsOfTypedName(directory, name);
  const unreachable = withUnreachable ? targets.filter(({ host }) => !host.isReachable) : [];
  const shown = [...targets.filter(({ host }) => host.isReachable), ...unreachable];
  const isRemote = (target: Target): boolean =>
    !target.host.isOwn && target.container !== null && !serviceOf(target);
  const hosts = new Set(shown.filter(isRemote).map(({ host }) => host.nodeId));
  const services = new Map(listServices(agent).map((service) => [service.address, service]));
  const running = replica && (await agentsRunning(replica, [...hosts], signal));
  return shown.map((target) => {
    const { host, container } = target;
    const [service] = addressesOf(target).flatMap((address) => services.get(address) ?? []);
    return {
      name: fullName(target),
      kind: service ? 'service' : container === null ? 'host' : 'container',
      names: [...(container ?? host).names, ...(container?.aliases ?? [])],
      nodeName: host.names[0] ?? '',
      addresses: addressesOf(target),
      project: container?.project ?? null,
      network: directory.networkOf(target),
      healthy: container?.healthy !== false,
      confirmed: !isRemote(target) || running?.get(host.nodeId) === true,
      ...(service && { service }),
    };
  });
}

function allTargets({ hosts }: Directory): readonly Target[] {
  return [
    ...hosts.flatMap((host) => host.containers.map((container) => ({ host, container }))),
    ...hosts.filter(({ names }) => names.length > 0).map((host) => ({ host, container: null })),
  ];
}

/**
 * Gives a short name the address of the service with that name. A service may have the name of its replicas'
 * Compose service. That name is looked up as a name of containers, and only the response to the short name
 * gets the service's address. So the label never changes which application a client reaches. Pure.
 */
import { isContested } from '../../catalog/services.ts';
import type { Directory } from './directory.ts';
import { containerOf, hostOf, networkIdOf, type Target } from './target.ts';

/** Replaces the containers that a short name means with their service of the same name, if they have such a service. */
export function withStableAddress(
  directory: Directory,
  name: string,
  targets: readonly Target[],
): readonly Target[] {
  // Docker responds with local containers by itself. With Podman the agent must do so, since programs bind to their own name.
  const isRemoteReplica = (target: Target): boolean =>
    containerOf(target)?.service === name && !hostOf(target)?.isOwn;
  const [first] = targets;
  if (first === undefined || !targets.every(isRemoteReplica)) return targets;
  const [service] = directory.on(networkIdOf(first)).servicesNamed(name);
  return service === undefined || isContested(service) ? targets : [{ kind: 'service', service }];
}

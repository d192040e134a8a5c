/**
 * Resolves a short name such as `api` to the stable address of the load-balanced service with that name. The name is
 * first looked up among containers, and only then are the results replaced by their service. So adding the label
 * `io.tsflannel.service`, which defines such a service, never changes which application a client reaches. Pure.
 */
import { isContested } from '../../catalog/services.ts';
import type { Directory } from './directory.ts';
import { containerOf, hostOf, networkIdOf, type Target } from './target.ts';

/**
 * Replaces the containers that a short name resolves to with the service of that name, if all of them are its replicas
 * on other hosts and the service is not contested (see `isContested`).
 */
export function withStableAddress(
  directory: Directory,
  name: string,
  targets: readonly Target[],
): readonly Target[] {
  // Keep local replicas' own addresses, as Docker's DNS does. With Podman, queries for local names reach the agent too,
  // and a program may resolve its own name to get the address to bind to.
  const isRemoteReplica = (target: Target): boolean =>
    containerOf(target)?.service === name && !hostOf(target)?.isOwn;
  const [first] = targets;
  if (first === undefined || !targets.every(isRemoteReplica)) return targets;
  const [service] = directory.on(networkIdOf(first)).servicesNamed(name);
  return service === undefined || isContested(service) ? targets : [{ kind: 'service', service }];
}

/**
 * Resolves `tasks.NAME`, which lists the containers behind NAME on a named network, as in Docker Swarm. Docker's
 * DNS server may answer NAME itself with only the local replicas, but it does not know `tasks.NAME`, so that name
 * also lists the replicas of other hosts. Pure.
 */
import type { Client } from '../../catalog/local/local-container.ts';
import { isInDomain, nameAfterTasks, TASKS } from '../../catalog/name-grammar.ts';
import type { Directory } from './directory.ts';
import { type Meaning, orNull, type Scope } from './lookup.ts';
import { resolveQualified, resolveShort } from './network-lookup.ts';
import { tasksOf } from './target.ts';

/**
 * Resolves `tasks.NAME` to the running containers behind NAME. Null if there are none, if `asked` has another form, or
 * if it means a container called `tasks` on the network NAME. Callers try the ordinary lookup of `asked` first.
 */
export function resolveTasks(scope: Scope, client: Client, asked: string): Meaning {
  const name = nameAfterTasks(asked);
  if (name === null || meansContainerNamedTasks(scope.directory, client, name)) return null;
  const targets = isInDomain(name)
    ? resolveQualified(scope.directory, client, name)
    : resolveShort(scope, client, name);
  return orNull((targets ?? []).flatMap(tasksOf));
}

/** Whether `tasks.NETWORK` is the name of that network's container `tasks`, running or stopped. */
function meansContainerNamedTasks(directory: Directory, client: Client, qualifier: string): boolean {
  const network = directory.networks.find(({ name }) => name.toLowerCase() === qualifier);
  if (network === undefined || !client.networks.includes(network.id)) return false;
  return directory.on(network.id).holdersOf(TASKS).length > 0;
}

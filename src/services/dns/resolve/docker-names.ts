/**
 * The names with a dot that Docker resolves within one host: network aliases such as `auth.example.org`, and NAME.NETWORK.
 * They may be public too, so they count only for containers on that network, and only while their container runs. Pure.
 */

import { isShortId } from '../../../cluster/state/containers/names.ts';
import { NETWORK_NAME } from '../../../runtime/names.ts';
import type { Client } from '../../catalog/local/local-container.ts';
import type { Directory } from './directory.ts';
import { type Meaning, orNull, type Scope } from './lookup.ts';
import { resolveQualified, resolveShort, running } from './network-lookup.ts';
import { namesOf } from './target.ts';

/** A network's id (left out for the shared network), and the suffix of its NAME.NETWORK names. */
export type Suffix = { readonly id?: string; readonly suffix: string };

/**
 * Resolves an alias or NAME.NETWORK for one container. If several projects or networks have the alias, the rules for
 * short names decide between them.
 */
export function resolveDockerName(scope: Scope, client: Client, name: string): Meaning {
  const networks = dockerNetworks(scope.directory, [client]);
  const byHost = resolveQualified(scope.directory, client, name);
  const isNameAtHost = byHost?.every(({ kind }) => kind !== 'host');
  if (networks.length === 0 || isNameAtHost) return null;
  const find = (asked: string, isOnNetwork: boolean, ids: readonly string[]): Meaning =>
    orNull(running(resolveShort(scope, { ...client, isOnNetwork, networks: ids }, asked) ?? []));
  const qualified = networks
    .filter(({ suffix }) => name.endsWith(suffix))
    .map(({ id, suffix }) => find(name.slice(0, -suffix.length), !id, id ? [id] : []));
  return find(name, client.hasDockerNames, client.networks) ?? qualified.find(Boolean) ?? null;
}

/** Whether a name may be an alias or NAME.NETWORK on the shared network. */
export function isDockerName({ shared }: Directory, name: string): boolean {
  return name.endsWith(`.${NETWORK_NAME}`) || shared.containersNamed(name).length > 0;
}

/** The forms NAME.NETWORK of a name on the named networks of these clients. */
export function namesAtNetworks(
  directory: Directory,
  clients: readonly Client[],
  name: string,
): readonly string[] {
  return dockerNetworks(directory, clients).flatMap(({ id, suffix }) => (id ? name + suffix : []));
}

/** All aliases with a dot and all NAME.NETWORK names on these networks. */
export function listDockerNames(directory: Directory, networks: readonly Suffix[]): readonly string[] {
  return networks.flatMap(({ id, suffix }) => {
    const names = running(directory.on(id).targets).flatMap(namesOf);
    const aliases = names.filter((name) => name.includes('.'));
    return [...aliases, ...names.filter((name) => !isShortId(name)).map((name) => name + suffix)];
  });
}

/** The networks of these clients on which Docker resolves names. */
export function dockerNetworks({ networks }: Directory, clients: readonly Client[]): readonly Suffix[] {
  const named = networks.filter(({ id }) => clients.some((client) => client.networks.includes(id)));
  const shared = clients.some(({ hasDockerNames }) => hasDockerNames) ? [{ suffix: `.${NETWORK_NAME}` }] : [];
  return [...named.map(({ id, name }) => ({ id, suffix: `.${name.toLowerCase()}` })), ...shared];
}

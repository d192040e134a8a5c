/** What `tsflannel names` shows. Pure. */
import type { NameEntry } from '../control/answers.ts';
import { DOMAIN, lookUpName, type NamedHost } from './names.ts';

/** All containers and hosts, or those that a name means. Addresses are unique, so they tell which these are. */
export function nameEntries(hosts: readonly NamedHost[], name: string | null): readonly NameEntry[] {
  const entries = [...hosts.flatMap(containerEntries), ...hosts.flatMap(hostEntry)];
  if (name === null) return entries;
  const meant = new Set<string>(lookUpName(hosts, name.toLowerCase())?.addresses);
  return entries.filter(({ addresses }) => addresses.some((address) => meant.has(address)));
}

function containerEntries(host: NamedHost): readonly NameEntry[] {
  return host.containers.map(({ names, addresses }) => ({
    ...{ name: `${names[0]}.${host.names.at(-1)}.${DOMAIN}`, names, kind: 'container' },
    ...{ nodeName: host.names[0] ?? '', addresses },
  }));
}

/** The entry for a host itself; none until the host has a name in the cluster. */
function hostEntry({ names, addresses }: NamedHost): readonly NameEntry[] {
  const [nodeName] = names;
  if (nodeName === undefined) return [];
  return [{ name: `${names.at(-1)}.${DOMAIN}`, names, kind: 'host', nodeName, addresses }];
}

/** Recognises the containers that no longer exist, such as ended jobs. Conntrack lists their connections for minutes. Pure. */
import type { Applications, Connection } from '../../../api/applications.ts';
import { containerKey } from './services.ts';

export type GoneTest = (connection: Connection, side: 'client' | 'server') => boolean;

export function goneTest({
  hosts,
  containers,
  removed = [],
  truncated,
}: Omit<Applications, 'connections'>): GoneTest {
  const removedKeys = new Set(removed.map(containerKey));
  const listed = hosts.filter(({ state, warnings }) => state === 'ok' && warnings.length === 0);
  const fullyListed = new Set(truncated ? [] : listed.map(({ id }) => id));
  const onNamedNetworks = new Set<string | null>(
    containers
      .flatMap(({ networks }) => networks)
      .flatMap(({ kind, addresses }) => (kind === 'named' ? addresses : [])),
  );
  return (connection, side) => {
    const { kind, node, name } = connection[side];
    if (kind !== 'container' || node === null) return false;
    if (name !== null) return removedKeys.has(containerKey({ node, name }));
    // A container without a name may be a job that ended before the agent saw it. It counts as gone only on a named
    // network, because elsewhere it may belong to another runtime.
    const { client, server, outcome, publishedPort } = connection;
    const isOnNamedNetwork =
      publishedPort === null && [client, server].some(({ address }) => onNamedNetworks.has(address));
    return outcome === 'established' && isOnNamedNetwork && fullyListed.has(node.id);
  };
}

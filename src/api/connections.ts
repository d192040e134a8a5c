/**
 * How `connections` and the web UI read a connection. Separate from applications.ts, so that the browser's bundle
 * includes no parsers. Pure.
 */

import type { Ip } from '../lib/net/ip.ts';
import type { Connection, ConnectionEnd, Container } from './applications.ts';
import type { ServiceEntry } from './networks.ts';

/**
 * Whether the connection counts as failing. UDP without a reply is a failure only if it has a cause: metrics
 * and logs are often sent that way.
 */
export function isFailing({
  protocol,
  outcome,
  cause,
}: Pick<Connection, 'protocol' | 'outcome' | 'cause'>): boolean {
  if (protocol === 'udp' && outcome === 'no-reply') return cause !== undefined;
  return outcome !== 'established';
}

/** Whether an established connection has lost the host at one end. Conntrack still lists it long afterwards. */
export function isCut({ outcome, unavailableHost }: Connection): boolean {
  return outcome === 'established' && unavailableHost !== undefined;
}

/** Whether the client's host found no replica for an attempt at a service address. */
export function lacksReplica({ service, server }: Connection): boolean {
  return service !== undefined && server.node === null;
}

/** A container's addresses on the networks of the cluster. */
export function addressesOf({ networks }: Pick<Container, 'networks'>): readonly Ip[] {
  return networks.flatMap(({ kind, addresses }) => (kind === 'local' ? [] : addresses));
}

/** A short name for an end of a connection. */
export function endName({ name, address }: ConnectionEnd): string {
  return name ?? address ?? 'other addresses';
}

/** Whether a replica gets new connections from the host that has listed it, for a table. */
export function newConnectionsText({ active, standby }: ServiceEntry['replicas'][number]): string {
  if (active) return 'yes';
  return standby ? 'no (standby)' : 'no';
}

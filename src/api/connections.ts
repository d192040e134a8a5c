/**
 * How `connections` and the web UI read a connection. Apart from applications.ts, so that the browser gets no parsers.
 * Pure.
 */

import type { Ip } from '../lib/net/ip.ts';
import type { Connection, ConnectionEnd, Container } from './applications.ts';
import type { ServiceEntry } from './networks.ts';

/** UDP without a reply is no failure: metrics and logs are often sent that way. */
export function isFailing({ protocol, outcome }: Pick<Connection, 'protocol' | 'outcome'>): boolean {
  return outcome !== 'established' && !(protocol === 'udp' && outcome === 'no-reply');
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

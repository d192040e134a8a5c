/**
 * How `connections` and the web UI read a connection. Apart from applications.ts, so that the browser gets no parsers.
 * Pure.
 */

import type { Ip } from '../lib/net/ip.ts';
import type { Connection, ConnectionEnd, Container } from './applications.ts';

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

/** A flow: the connections between two addresses that one host has seen, as it reports them to another. Pure. */

import {
  boolean,
  integer,
  ip,
  nullable,
  oneOf,
  openObject,
  optional,
  type Parsed,
} from '../lib/text/strict-json.ts';
import { OUTCOMES, PROTOCOLS } from './applications.ts';

const port = integer(0, 65_535);
/** The kind of a flow's client or server, if that is on the reporting host; otherwise null. */
const localKind = nullable(oneOf('container', 'host'));
export type LocalKind = Parsed<typeof localKind>;

export const flow = openObject({
  /**
   * The client's address before NAT, and the server's after NAT. Null stands for many external addresses whose flows
   * were combined into one.
   */
  client: nullable(ip),
  server: nullable(ip),
  localClient: localKind,
  localServer: localKind,
  protocol: oneOf(...PROTOCOLS),
  port: nullable(port),
  /** The address and port to which the client connected, if this host has translated them. */
  published: nullable(openObject({ address: ip, port })),
  outcome: oneOf(...OUTCOMES),
  count: integer(0),
  ageSeconds: nullable(integer(0)),
  /** Set for a failure if a connection between the same ends works, but may have begun before it. */
  mayHaveEnded: optional(boolean),
});
export type Flow = Parsed<typeof flow>;

/** The `max` most important items. Failures come first, but a port scan must not displace all working connections. */
export function mostImportant<T extends Pick<Flow, 'outcome' | 'count'>>(
  items: readonly T[],
  max: number,
): readonly T[] {
  if (items.length <= max) return items;
  const sorted = items.toSorted((a, b) => b.count - a.count);
  const working = sorted.filter(({ outcome }) => outcome === 'established');
  const failed = sorted.filter(({ outcome }) => outcome !== 'established');
  const failures = failed.slice(0, Math.max(Math.ceil(max / 2), max - working.length));
  return [...failures, ...working.slice(0, max - failures.length)];
}

/** The age of the more recent of two attempts. */
export function youngest(a: number | null, b: number | null): number | null {
  return a === null || b === null ? (a ?? b) : Math.min(a, b);
}

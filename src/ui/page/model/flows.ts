/** Groups the connections between containers into flows between services. Pure. */
import type { Connection, ConnectionEnd, Outcome } from '../../../api/applications.ts';
import { endName, isFailing } from '../../../api/connections.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { GoneTest } from './gone.ts';
import { type Condition, rank } from './health.ts';
import { containerKey, type Service } from './services.ts';
import { compareNames, distinct } from './words.ts';

/** An end of a flow: a service, a host, the external addresses, or an address that no known container has. */
export interface Party {
  readonly key: string;
  readonly name: string;
  readonly kind: ConnectionEnd['kind'];
  readonly service: Service | null;
  /** Set for a container that no longer exists. */
  readonly isGone?: boolean;
}

/** All connections from one party to one port of another that have the same outcome. */
export interface Flow extends Pick<Connection, 'protocol' | 'outcome' | 'cause'> {
  readonly key: string;
  readonly client: Party;
  readonly server: Party;
  /**
   * The service whose address the client connects to. Null if the client uses a container's own address, or
   * if the service has the same name as the server.
   */
  readonly via: string | null;
  readonly port: string;
  /**
   * True if each connection has an end that is stopped, gone or on a lost host. Conntrack lists such
   * connections long after they have ended.
   */
  readonly isCut: boolean;
  readonly connections: readonly [Connection, ...Connection[]];
}

export const OUTCOME_WORDS: Readonly<Record<Outcome, string>> = {
  established: 'established',
  refused: 'refused',
  unresolved: 'name does not resolve',
  'no-reply': 'no reply',
  dropped: 'dropped by tsflannel',
};

export function flowCondition(flow: Flow): Condition {
  if (flow.isCut && !isFailing(flow)) return { tone: 'stale', text: 'established earlier' };
  const tone = isFailing(flow) ? 'bad' : flow.outcome === 'established' ? 'good' : 'warn';
  return { tone, text: OUTCOME_WORDS[flow.outcome] };
}

export function worstFirst(flows: readonly Flow[]): readonly Flow[] {
  return flows.toSorted((a, b) => rank(flowCondition(a).tone) - rank(flowCondition(b).tone));
}

/** A key that is equal for flows to the same server through the same service address, or through none. */
export function serverKey({ server, via }: Pick<Flow, 'server' | 'via'>): string {
  return via === null ? server.key : `${server.key}@${via}`;
}

/** The name by which the client knows its target. One service address may lead to several parties. */
export function targetName({ client, server, via }: Flow): string {
  return via ?? (server.service?.app.key === client.service?.app.key ? server.name : fullName(server));
}

/** All flows with the same client and target as `flow`, on any port and with any outcome. */
export function flowsToTarget(flow: Flow, all: readonly Flow[]): readonly Flow[] {
  return all.filter((each) => each.client.key === flow.client.key && targetName(each) === targetName(flow));
}

/** The label for flows with one target, such as `db:5432,9187`; only the name if they are all failed lookups. */
export function targetText(serverName: string, flows: readonly Flow[]): string {
  const name = flows[0]?.via ?? serverName;
  const ports = distinct(flows.flatMap(({ outcome, port }) => (outcome === 'unresolved' ? [] : port)));
  return ports.length === 0 ? name : `${name}:${ports.join(',')}`;
}

/**
 * Groups connections into flows, sorted by key. `serviceOf` maps each container key and service address to
 * its service.
 */
export function groupFlows(
  connections: readonly Connection[],
  serviceOf: ReadonlyMap<string, Service>,
  isGone: GoneTest,
): readonly Flow[] {
  const partyOf = (connection: Connection, side: 'client' | 'server'): Party => {
    const end = connection[side];
    const { kind } = end;
    const service = serviceOf.get(endKey(end) || (end.address ?? ''));
    if (service !== undefined) return { key: service.key, name: service.name, kind, service };
    const name = kind === 'external' ? 'External' : endName(end);
    // A party that is not a service gets separate keys as a client and as a server, so that the map reads from left
    // to right.
    return { key: `${kind}-${side}:${name}`, name, kind, service: null, isGone: isGone(connection, side) };
  };
  const hasEnded = (connection: Connection, side: 'client' | 'server'): boolean => {
    const key = endKey(connection[side]);
    const container = serviceOf.get(key)?.containers.find((each) => containerKey(each) === key);
    return container
      ? container.unavailable === true || container.state === 'stopped'
      : isGone(connection, side);
  };
  const described = connections.map((connection) => {
    const [client, server] = [partyOf(connection, 'client'), partyOf(connection, 'server')];
    const [port, { protocol, outcome }] = [portText(connection), connection];
    // Ignore the service address if the service has the server's name, so that all clients count as connecting to
    // the server. On the server's host Docker resolves that name itself, so only some clients use the service
    // address.
    const via = connection.service === server.name.toLowerCase() ? null : (connection.service ?? null);
    return {
      key: `${client.key} ${serverKey({ server, via })} ${port} ${outcome}`,
      client,
      server,
      via,
      protocol,
      port,
      outcome,
      connection,
    };
  });
  return [...groupBy(described, ({ key }) => key).values()]
    .map(([{ connection, ...flow }, ...more]): Flow => {
      const connections = [connection, ...more.map((each) => each.connection)] as const;
      const cause = connections.find((each) => each.cause !== undefined)?.cause;
      return {
        ...flow,
        ...(cause && { cause }),
        connections,
        isCut: connections.every((each) => hasEnded(each, 'client') || hasEnded(each, 'server')),
      };
    })
    .sort((a, b) => compareNames(a.key, b.key));
}

/**
 * The flow with this key or, once that is no longer listed, the flow that continues it: from the same client to the same
 * target, with another outcome. A failed lookup and a connection to any port continue each other.
 */
export function followFlow(key: string, flows: readonly Flow[]): Flow | undefined {
  const continues = (flow: Flow): boolean => {
    // One party stands for all external servers, so another flow to it may lead to a different one.
    if (!key.startsWith(`${flow.client.key} `) || flow.server.kind === 'external') return false;
    const [, target = '', port] = /^(.*) (\S+) \S+$/.exec(key.slice(flow.client.key.length + 1)) ?? [];
    return (port === flow.port || port === 'DNS' || flow.port === 'DNS') && leadsTo(flow, target);
  };
  return flows.find((flow) => flow.key === key) ?? worstFirst(flows.filter(continues))[0];
}

/**
 * Whether a flow leads to the target with this `serverKey`. A server that was not running may have been known only by its
 * name or address, and a service address may now lead to another party.
 */
function leadsTo({ server, via, connections }: Flow, target: string): boolean {
  const names = connections.flatMap((each) => [each.server.name, each.server.address, each.service]);
  const parties = [server.key, ...[server.name, ...names].map((name) => `${server.kind}-server:${name}`)];
  return (
    parties.some((party) => target === party || target.startsWith(`${party}@`)) ||
    (via !== null && target.endsWith(`@${via}`))
  );
}

/** The key of the container at an end; '' if there is none. */
export function endKey({ kind, node, name }: ConnectionEnd): string {
  return kind === 'container' && node !== null && name !== null ? containerKey({ node, name }) : '';
}

/** `5432`, `53/udp`, `icmp`, or `DNS` for a failed lookup. */
export function portText({ protocol, port, outcome }: Connection): string {
  if (outcome === 'unresolved') return 'DNS';
  if (port === null) return protocol;
  return protocol === 'tcp' ? `${port}` : `${port}/${protocol}`;
}

/** The name of a party that is unique in the cluster. */
export function fullName({ name, service }: Pick<Party, 'name' | 'service'>): string {
  const project = service?.containers[0]?.project ?? null;
  return project === null ? name : `${service?.app.name}/${name}`;
}

/** What `why` examines: the target `q`, on the host with the id `host`, `from` a container's address or name, or '' for any. */
export type WhyQuery = Readonly<Record<'q' | 'host' | 'from', string>>;

/**
 * The arguments of `why` for the latest connection of a flow. `why` runs on the client's host, or on the server's
 * host if the cluster did not route the connection: it came from outside, or went to a published port.
 */
export function whyQuery(flow: Flow): WhyQuery {
  const { client, server, protocol, port, publishedPort, lookup } = flow.connections.reduce((latest, each) =>
    (each.ageSeconds ?? 0) < (latest.ageSeconds ?? 0) ? each : latest,
  );
  const address = server.address ?? '';
  const withPort = address.includes(':') ? `[${address}]:${port}` : `${address}:${port}`;
  const origin = publishedPort === null ? client.node : null;
  const from = flow.client.service?.containers
    .flatMap(({ networks }) => networks.flatMap(({ kind, addresses }) => (kind === 'local' ? [] : addresses)))
    .find((each) => origin !== null && each === client.address);
  // For a failed DNS lookup, `why` needs the client. Give it by name, because a stopped container has no address.
  const clientName = lookup === undefined ? '' : `${client.name}.${client.node?.name}`;
  return {
    q: lookup ?? (protocol === 'tcp' ? withPort : address),
    host: (origin ?? server.node)?.id ?? '',
    from: from ?? clientName,
  };
}

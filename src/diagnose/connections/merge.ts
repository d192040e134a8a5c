/**
 * Joins the flows of all hosts into connections between containers, hosts and external addresses. Pure.
 *
 * Both hosts of a connection see it. The report of the client's host takes precedence, because only it sees the client
 * before masquerading, and attempts that never arrive. The server's host adds which container is behind a published
 * port, and the connections that the client's host has not reported.
 */
import { type Connection, type ConnectionEnd, OUTCOMES } from '../../api/applications.ts';
import { endName } from '../../api/connections.ts';
import { type Flow, type LocalKind, youngest } from '../../api/flow.ts';
import type { ServiceEntry } from '../../api/networks.ts';
import type { NodeRef } from '../../api/status.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { AddressBook } from './address-book.ts';

export interface Directory {
  readonly book: AddressBook;
  readonly nodeOf: (nodeId: NodeId) => NodeRef;
  readonly containerAt: (nodeId: NodeId, ip: Ip) => string | null;
  /** The services, by their address. */
  readonly services: ReadonlyMap<Ip | null, ServiceEntry>;
}

export function mergeFlows(
  reports: ReadonlyMap<NodeId, readonly Flow[]>,
  directory: Directory,
): readonly Connection[] {
  const seen = [...reports].flatMap(([nodeId, flows]) => {
    const endOf = endResolver(nodeId, directory);
    return flows
      .filter((flow) => isOwnFlow(nodeId, flow, directory.book))
      .map((flow) => resolveFlow(nodeId, flow, endOf, directory));
  });
  const leaving = new Set(seen.flatMap(({ leavesAs }) => leavesAs));
  const arriving = new Map(seen.flatMap((one) => (one.arrivesAs === null ? [] : [[one.arrivesAs, one]])));
  const merged = new Map<string, Connection>();
  for (const { connection, leavesAs, arrivesAs } of seen) {
    if (arrivesAs !== null && leaving.has(arrivesAs) && connection.outcome !== 'dropped') continue;
    const there = leavesAs.map((key) => arriving.get(key)?.connection).find((one) => one?.publishedPort);
    const { server, port, publishedPort } = there ?? connection;
    if (connection.client.kind === 'container' || server.kind === 'container')
      add(merged, { ...connection, server, port, publishedPort });
  }
  // A connection that the server's host drops appears as `no-reply` on the client's host. List only the drop.
  const isExplained = (one: Connection): boolean =>
    one.outcome === 'no-reply' && merged.has(keyOf({ ...one, outcome: 'dropped' }));
  return [...merged.values()].filter((one) => !isExplained(one));
}

/**
 * Whether a host may report a flow. One end must be on that host, and that end must not have the address of
 * another host's container.
 */
function isOwnFlow(reporter: NodeId, flow: Flow, book: AddressBook): boolean {
  const isForeign = (address: Ip | null): boolean => {
    const { kind, nodeId } = address === null ? { kind: null, nodeId: null } : book.locate(address);
    return kind === 'container' && nodeId !== null && nodeId !== reporter;
  };
  const claimed = [
    ...(flow.localClient === null ? [] : [flow.client]),
    ...(flow.localServer === null ? [] : [flow.server]),
  ];
  return claimed.length > 0 && !claimed.some(isForeign);
}

/** A flow with its ends resolved, and the keys by which the two hosts recognise it. */
interface ResolvedFlow {
  readonly connection: Connection;
  /**
   * On the client's host: the keys under which the server's host may see the flow, without and with
   * masquerading.
   */
  readonly leavesAs: readonly string[];
  /** On the server's host: the key under which the flow arrives. Null if the client is on this host. */
  readonly arrivesAs: string | null;
}

type EndResolver = (address: Ip | null, local: LocalKind) => ConnectionEnd;

function resolveFlow(
  reporter: NodeId,
  flow: Flow,
  endOf: EndResolver,
  { book, services }: Directory,
): ResolvedFlow {
  const { protocol, port, outcome, count, ageSeconds } = flow;
  // The client's host translates a service's address, so the server's host sees an ordinary connection.
  const service = services.get(flow.published?.address ?? flow.server)?.name;
  const published = service === undefined ? flow.published : null;
  const [client, server] = [endOf(flow.client, flow.localClient), endOf(flow.server, flow.localServer)];
  const publishedPort = published?.port ?? null;
  const connection = {
    client,
    server,
    protocol,
    port,
    publishedPort,
    outcome,
    count,
    ageSeconds,
    ...(service && { service }),
  };
  const target = `${published === null ? wireName(server) : reporter} ${protocol} ${publishedPort ?? port}`;
  if (flow.localClient === null)
    return { connection, leavesAs: [], arrivesAs: `${wireName(client)} ${target}` };
  // Match by the client's address only if the reporting host owns it. Otherwise a host could claim an external client's
  // address, and so hide that client's flow in the server's report.
  const isLeased = client.address !== null && book.locate(client.address).nodeId === reporter;
  const sources = flow.localServer === null ? [...(isLeased ? [wireName(client)] : []), reporter] : [];
  return { connection, leavesAs: sources.map((source) => `${source} ${target}`), arrivesAs: null };
}

/**
 * The name by which both hosts know an end: its address, or the node id of a host. A host has several
 * addresses, and its peers may know it by one that it does not have itself.
 */
function wireName({ kind, node, address }: ConnectionEnd): string | null {
  return kind === 'host' ? (node?.id ?? null) : address;
}

function endResolver(reporter: NodeId, { book, nodeOf, containerAt, services }: Directory): EndResolver {
  const known = new Map<string, ConnectionEnd>();
  return (address, local) => {
    if (address === null) return { kind: 'external', node: null, name: null, address };
    const key = `${address} ${local}`;
    const found = known.get(key);
    if (found !== undefined) return found;
    const { kind, nodeId } = local === null ? book.locate(address) : { kind: local, nodeId: reporter };
    const node = nodeId === null ? null : nodeOf(nodeId);
    const name =
      kind === 'container' && nodeId !== null ? containerAt(nodeId, address) : (node?.name ?? null);
    const end = { kind, node, name: services.get(address)?.name ?? name, address };
    known.set(key, end);
    return end;
  };
}

function keyOf({ client, server, protocol, port, publishedPort, service, outcome }: Connection): string {
  const ends = `${client.node?.id} ${client.address} ${server.node?.id} ${server.address}`;
  return `${ends} ${protocol} ${port} ${publishedPort} ${service} ${outcome}`;
}

function add(merged: Map<string, Connection>, connection: Connection): void {
  const key = keyOf(connection);
  const known = merged.get(key);
  const { count = 0, ageSeconds = null } = known ?? {};
  merged.set(key, {
    ...connection,
    count: connection.count + count,
    ageSeconds: youngest(connection.ageSeconds, ageSeconds),
  });
}

/** Orders failures first, then by the names of client and server, and by port. */
export function inListOrder(connections: readonly Connection[]): readonly Connection[] {
  return connections
    .map((one) => {
      const port = String(one.port).padStart(5);
      const order = [
        OUTCOMES.indexOf(one.outcome),
        endName(one.client),
        one.client.node?.name,
        endName(one.server),
        one.server.node?.name,
        port,
        keyOf(one),
      ];
      return { one, order: order.join('\0') };
    })
    .sort((a, b) => (a.order < b.order ? -1 : 1))
    .map(({ one }) => one);
}

/** Decides whether the cluster has changed in a way that may reverse the result of a diagnosis. Pure. */
import type { Connection } from '../../../api/applications.ts';
import { isFailing } from '../../../api/connections.ts';
import type { NetworkView } from '../../network-view.ts';
import type { Cluster } from './cluster.ts';
import { type Flow, followFlow, type WhyQuery } from './flows.ts';
import { containerKey } from './services.ts';

/** What the page knows at one time. */
export interface Snapshot {
  readonly network: NetworkView;
  readonly cluster: Cluster;
}

/** Whether a setting, a fault, a host, a container or a service address differs. */
export function hasChanged(before: Snapshot, now: Snapshot): boolean {
  return digest(before) !== digest(now);
}

function digest({ network, cluster }: Snapshot): string {
  return JSON.stringify([
    network.settings,
    network.networks,
    network.ports,
    network.leases,
    network.faults.map(({ code, hosts }) => [code, hosts]),
    network.hosts.map(({ id, address, version, drained }) => [id, address, version, drained]),
    cluster.containers.map((each) => {
      const { state, health, stale, startedAt, networks, allowFrom } = each;
      return [containerKey(each), state, health, stale, startedAt, networks, allowFrom];
    }),
    cluster.services.map(({ addresses }) => addresses),
  ]);
}

/**
 * Whether the connections that a run of `why` is about speak against its result: one has begun to fail although the
 * target worked, or works again although the target did not. They are the only sign of a changed firewall rule.
 * Connections that agree with the result do not count, because they follow its cause by seconds.
 */
export function isContradicted(
  works: boolean,
  query: Partial<WhyQuery>,
  before: Cluster,
  now: Cluster,
): boolean {
  const failures = ({ flows }: Cluster): ReadonlySet<string> =>
    new Set(flows.filter((flow) => isFailing(flow) && isAbout(query, flow)).map(({ key }) => key));
  const [earlier, present] = [failures(before), failures(now)];
  if (works) return [...present].some((key) => !earlier.has(key));
  return [...earlier].some(
    (key) => !present.has(key) && followFlow(key, now.flows)?.outcome === 'established',
  );
}

/** Whether a flow has a connection from the query's source to its target. */
function isAbout({ q = '', host, from }: Partial<WhyQuery>, flow: Flow): boolean {
  const [, target = q, wanted] = /^\[?([^:]+|.+(?=\]))\]?:(\d+)(?:\/\w+)?$/.exec(q) ?? [];
  const isFromSource = ({ client, server }: Connection): boolean =>
    from
      ? client.address === from || `${client.name}.${client.node?.name}` === from
      : client.node?.id === host || server.node?.id === host;
  const isToPort = ({ port, publishedPort }: Connection): boolean =>
    wanted === undefined || port === null || [port, publishedPort].includes(Number(wanted));
  // A name may be typed with its network, host or domain.
  const isToTarget = (connection: Connection): boolean =>
    serverNames(flow, connection).some((name) => `${target.toLowerCase()}.`.startsWith(`${name}.`));
  return flow.connections.some((each) => isFromSource(each) && isToPort(each) && isToTarget(each));
}

/** The names and addresses that lead to a connection's server, in lower case. */
function serverNames(flow: Flow, { server, publishedPort, service, lookup }: Connection): readonly string[] {
  const { containers = [], addresses = [] } = flow.server.service ?? {};
  return [
    server.name,
    server.address,
    service,
    lookup,
    publishedPort === null ? null : server.node?.name,
    ...addresses.map(({ address }) => address),
    ...containers.flatMap(({ networks }) => networks.flatMap(({ names }) => names)),
  ].flatMap((name) => name?.toLowerCase() ?? []);
}

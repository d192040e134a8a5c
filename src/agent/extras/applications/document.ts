/** Puts the reports of all hosts together into the document of `ps` and `connections`, within its size limit. Pure. */

import type {
  ApplicationHost,
  Applications,
  Connection,
  Container,
  Denial,
} from '../../../api/applications.ts';
import { addressesOf, isFailing } from '../../../api/connections.ts';
import { type Flow, mostImportant } from '../../../api/flow.ts';
import type { Listeners } from '../../../api/why.ts';
import { type FlowReport, type HostContainer, withinBytes } from '../../../cluster/rpc/queries/reports.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { withAbsentHost } from '../../../diagnose/connections/absent-hosts.ts';
import { ContainerIndex } from '../../../diagnose/connections/container-index.ts';
import { deniedConnections, mergeDenials, withoutEnded } from '../../../diagnose/connections/denials.ts';
import { exceptionsFor, explainEgress, mergeEgressDenials } from '../../../diagnose/connections/egress.ts';
import { type Directory, inListOrder, mergeFlows } from '../../../diagnose/connections/merge.ts';
import { hasServerReturned } from '../../../diagnose/connections/recoveries.ts';
import type { Ip } from '../../../lib/net/ip.ts';

export const CONNECTIONS_MAX = 10_000;
/**
 * The size limits of the lists of containers, connections and denials. Together the lists fit into one response of the
 * control socket.
 */
const LIST_BYTES_MAX: number = 7 << 20;
const DENIAL_BYTES_MAX: number = 1 << 20;

export interface SurveyedHost {
  readonly nodeId: NodeId;
  readonly host: ApplicationHost;
  readonly containers: readonly HostContainer[];
  readonly stale: boolean;
  readonly denials: readonly Denial[];
  readonly egressDenials?: FlowReport['egressDenials'];
  readonly flows: readonly Flow[];
  readonly lookups: NonNullable<FlowReport['lookups']>;
  readonly refusing?: FlowReport['refusing'];
}

export interface SurveyResult {
  readonly hosts: readonly SurveyedHost[];
  readonly restricted: boolean;
  readonly networks: readonly NamedNetwork[];
  readonly directory: Omit<Directory, 'containerAt'>;
}

export function applicationsDocument({ hosts, restricted, networks, directory }: SurveyResult): Applications {
  // Interleave the hosts' containers, so that the size limit drops those of the hosts with the most containers.
  const all = hosts
    .flatMap((host) =>
      host.containers.map((container, turn) => ({ turn, container: onHost(container, host) })),
    )
    .sort((a, b) => a.turn - b.turn)
    .map(({ container }) => container);
  const containers = withinBytes(all, LIST_BYTES_MAX);
  const index = new ContainerIndex({ hosts: hosts.map(({ host }) => host), containers });
  const containerAt: Directory['containerAt'] = (nodeId, ip) => index.on(nodeId, ip)?.name ?? null;
  const allDenials = mergeDenials(hosts.flatMap((host) => host.denials)).map((denial) =>
    index.formerOwners.reconsider(denial, Date.now()),
  );
  const denials = withinBytes(allDenials, DENIAL_BYTES_MAX);
  const allEgress = mergeEgressDenials(hosts.flatMap((host) => host.egressDenials ?? []));
  const egressDenials = withinBytes(allEgress, DENIAL_BYTES_MAX - JSON.stringify(denials).length);
  const egressByHost = new Map(hosts.map(({ host, egressDenials: own }) => [host.id, own]));
  const refusingByHost = new Map(hosts.map(({ host, refusing }) => [host.id, refusing]));
  const listenersAt = (hostId: string | undefined, ip: Ip | null): Listeners | undefined =>
    refusingByHost.get(hostId ?? '')?.find(({ address }) => address === ip)?.listeners;
  const currentFlows = ({ nodeId, flows: own }: SurveyedHost): readonly Flow[] =>
    own.filter((flow) => {
      if (!flow.mayHaveEnded || flow.server === null) return true;
      const hostId = flow.localServer === null ? directory.book.locate(flow.server).nodeId : nodeId;
      const server = index.on(hostId ?? undefined, flow.server);
      return !hasServerReturned(flow, server, listenersAt(server?.node.id, flow.server), Date.now());
    });
  const flows = mergeFlows(new Map(hosts.map((host) => [host.nodeId, currentFlows(host)])), {
    ...directory,
    containerAt,
  });
  const reported = hosts.flatMap((host) => [...host.denials, ...(host.egressDenials ?? [])]);
  const merged = [
    ...deniedConnections(denials, index),
    ...hosts.flatMap((host) => failedLookups(host, index)),
    ...withoutEnded(flows, reported, index),
  ];
  const explained = mostImportant(merged, CONNECTIONS_MAX).map((one) => {
    const absentHost = index.absentHostOf(one);
    if (absentHost !== undefined) return withAbsentHost(one, absentHost);
    const cause =
      isFailing(one) &&
      (one.cause ??
        explainEgress(one, networks, egressByHost.get(one.client.node?.id ?? '')) ??
        index.explain(one, listenersAt(one.server.node?.id, one.server.address)));
    const formerServer = index.formerOwnerMeant(one)?.container.name;
    return { ...one, ...(cause && { cause }), ...(formerServer && { formerServer }) };
  });
  const connections = withinBytes(inListOrder(explained), LIST_BYTES_MAX);
  const byPolicy = denials.filter(({ unconfirmedBy }) => unconfirmedBy === undefined);
  const isCut =
    containers.length < all.length ||
    connections.length < merged.length ||
    denials.length < allDenials.length ||
    egressDenials.length < allEgress.length;
  return {
    hosts: hosts.map(({ host }) => host).sort((a, b) => compareNames(a.name, b.name)),
    containers: containers.filter(({ removed }) => !removed).sort(byProjectAndName),
    removed: containers.filter(({ removed }) => removed),
    services: [...directory.services.values()],
    connections,
    ...(byPolicy.length > 0 && { denials: byPolicy }),
    ...(egressDenials.length > 0 && {
      egressDenials,
      egressExceptions: exceptionsFor(egressDenials, networks),
    }),
    truncated: isCut || hosts.some(({ host }) => host.truncated),
    restricted,
  };
}

/**
 * The last result of `onHost` for each container. An unchanged container thus stays the same object between polls, which
 * keeps other caches valid.
 */
const placed = new WeakMap<HostContainer, Container>();

function onHost(container: HostContainer, { host, stale }: SurveyedHost): Container {
  const known = placed.get(container);
  if (!stale && known?.stale === false && known.node.name === host.name) return known;
  const isUnavailable = stale && (host.offline || container.state === 'stopped');
  const described: Container = {
    node: { id: host.id, name: host.name },
    ...container,
    stale,
    ...(isUnavailable && { unavailable: true }),
  };
  placed.set(container, described);
  return described;
}

function failedLookups(
  { host: { id, name: host }, lookups }: SurveyedHost,
  index: ContainerIndex,
): readonly Connection[] {
  return lookups.map(({ container, name, ...attempts }) => {
    const client = index.on(id, container);
    const server = client && index.missedBy(client, name);
    const [address = null] = client ? addressesOf(client) : [];
    return {
      client: { kind: 'container', node: { id, name: host }, name: container, address },
      server: { kind: 'container', node: server?.node ?? null, name: server?.name ?? name, address: null },
      ...({ protocol: 'udp', port: null, publishedPort: null, outcome: 'unresolved' } as const),
      ...attempts,
      lookup: name,
    };
  });
}

function byProjectAndName(a: Container, b: Container): number {
  return (
    Number(a.project === null) - Number(b.project === null) ||
    compareNames(a.project ?? '', b.project ?? '') ||
    compareNames(a.name, b.name) ||
    compareNames(a.node.name, b.node.name)
  );
}

/** Orders `web-2` before `web-10`. Intl.Collator would load megabytes of locale data into the agent. */
function compareNames(a: string, b: string): number {
  if (a === b) return 0;
  const padded = (name: string): string => name.replace(/\d+/g, (digits) => digits.padStart(8, '0'));
  return padded(a) < padded(b) ? -1 : 1;
}

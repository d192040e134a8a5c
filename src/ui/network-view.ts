/**
 * Builds the data for the web UI's views of hosts and faults. It covers the whole network, and stays small at 500
 * hosts: hosts are referred to by their index in `hosts`, and the paths from one host to all others are a string with a
 * letter for each. Pure.
 */
import type {
  ConfigHistoryEntry,
  LeaseEntry,
  LeasePeriodEntry,
  LeaseState,
  MemberRole,
  NameEntry,
  NetworkStatus,
} from '../api/answers.ts';
import { isExcused } from '../api/answers.ts';
import type { NetworkEntry } from '../api/networks.ts';
import { quorumSummary } from '../api/problems/quorum-summary.ts';
import { relayInUse } from '../api/relayed.ts';
import type { Health, PathState, PeerStatus, Problem, Status } from '../api/status.ts';
import type { Restrictions } from '../config/restrictions.ts';
import { groupBy } from '../lib/collections/group-by.ts';
import { type Fault, findFaults, isolatedHost } from './faults.ts';
import { MAP_HOSTS_MAX, PATH_LETTERS } from './path-letters.ts';
import { type PortView, portViews } from './port-view.ts';

const EVENTS_MAX = 40;

export type LinkView = Pick<PeerStatus, 'rttMs' | 'loss' | 'reason'>;

export interface HostView {
  readonly id: string;
  readonly name: string;
  readonly address: string | null;
  readonly dnsNames: readonly string[];
  readonly behindNat: boolean;
  readonly role: MemberRole | 'leader';
  /**
   * The host's health. `silent`: the host does not respond. `unknown`: neither does any other, so the fault may be with
   * the host that serves the web UI. `old`: its version is too old to report its status.
   */
  readonly health: Health | 'silent' | 'unknown' | 'old' | 'maintenance' | 'gone';
  readonly drained: boolean;
  readonly version: string | null;
  readonly applied: number | null;
  /** This host's path to each host, as a letter of PATH_LETTERS. */
  readonly paths: string;
  /** The measurements of this host's path to each host; null in a network that is too large for the map. */
  readonly links: readonly (LinkView | null)[] | null;
  /** The relay's name for each peer that this host reaches through a relay, keyed by the peer's index in `hosts`. */
  readonly relays: Readonly<Record<number, string>>;
}

export interface LeaseView {
  readonly subnet: string | null;
  readonly ipv6Subnet: string | null;
  readonly hostId: string;
  /** The name of the host. */
  readonly host: string;
  readonly state: LeaseState;
}

/** The IPv4 addresses that subnets are taken from. */
export interface PoolView {
  /** The base addresses of the first and the last subnet. */
  readonly first: string;
  readonly last: string;
  readonly subnetLength: number;
}

export interface NamedNetworkView {
  readonly name: string;
  readonly subnet: string;
  readonly internal: boolean;
  /** The network's restrictions. Both are `unknown` if only other hosts know the network. */
  readonly policy: NonNullable<Restrictions['policy']> | 'unknown';
  readonly egress: NonNullable<Restrictions['egress']> | 'unknown';
  /** The names of the responding hosts on which containers cannot use the network. */
  readonly notReadyOn: readonly string[];
}

export interface EventView {
  readonly at: string;
  readonly text: string;
}

export interface NetworkView {
  readonly cluster: string | null;
  /** The index in `hosts` of the host that serves the web UI. */
  readonly here: number;
  readonly health: Health;
  readonly term: number | null;
  readonly committed: number | null;
  readonly hosts: readonly HostView[];
  /** The problems by their cause. */
  readonly faults: readonly Fault[];
  readonly networks: readonly NamedNetworkView[];
  readonly ports: readonly PortView[];
  readonly pool: PoolView | null;
  readonly leases: readonly LeaseView[];
  readonly events: readonly EventView[];
  /** A text that changes with the configuration and with the options of the named networks. */
  readonly settings: string;
  /** How long a path may still count as working after it has failed. */
  readonly deadPathMs: number;
}

export interface NetworkAnswers extends Pick<NetworkView, 'settings' | 'deadPathMs'> {
  readonly network: NetworkStatus;
  readonly health: Health;
  readonly networks: readonly NetworkEntry[];
  readonly leases: readonly LeaseEntry[];
  readonly names: readonly NameEntry[];
  readonly config: object;
  readonly configHistory: readonly ConfigHistoryEntry[];
  readonly tenures: readonly LeasePeriodEntry[];
  /** The id of the host that serves the web UI. */
  readonly here: string;
}

export function networkView(answers: NetworkAnswers): NetworkView {
  const { network, health, leases, config, here } = answers;
  const { hosts } = network;
  const at = new Map(hosts.map(({ id }, index) => [id, index]));
  const excused = new Set(hosts.filter(isExcused).map(({ id }) => id));
  const own = hosts.find(({ id }) => id === here)?.status?.raft;
  const reports = hosts.map(({ name, status, reason, drained, gone }) => ({
    name,
    problems: status ? withQuorumStep(status) : reason === 'old' || drained || gone ? [] : null,
  }));
  const dnsNames = new Map(
    answers.names.filter(({ kind }) => kind === 'host').map((each) => [each.nodeName, each.names]),
  );
  const views = hosts.map((host) => ({
    ...hostView(host, at, excused),
    dnsNames: dnsNames.get(host.name) ?? [],
  }));
  const isIsolated = isolatedHost(reports) !== undefined;
  return {
    cluster: network.cluster.id,
    here: at.get(here) ?? 0,
    health,
    term: own?.term ?? null,
    committed: own?.commitIndex ?? null,
    hosts: views.map((host) =>
      isIsolated && host.health === 'silent' ? { ...host, health: 'unknown' } : host,
    ),
    faults: findFaults(reports),
    networks: namedNetworks(answers),
    ports: portViews(hosts),
    pool: poolView(config),
    leases: leases.map(({ subnet, ipv6Subnet, nodeId, nodeName, state }) => ({
      subnet,
      ipv6Subnet,
      hostId: nodeId,
      host: nodeName,
      state,
    })),
    events: latestEvents(answers),
    settings: answers.settings,
    deadPathMs: answers.deadPathMs,
  };
}

/**
 * A host's problems, with only the first step for a missing quorum. The full advice ends with a recovery, which is wrong
 * for a host that has yet to find that it is cut off.
 */
function withQuorumStep(status: Status): readonly Problem[] {
  return status.problems.map((each) =>
    each.code === 'no-quorum' ? { ...each, fix: quorumSummary(each.peers ?? [], status).fix } : each,
  );
}

function hostView(
  host: NetworkStatus['hosts'][number],
  at: ReadonlyMap<string, number>,
  excused: ReadonlySet<string>,
): Omit<HostView, 'dnsNames'> {
  const { id, name, publicIp, publicIpv6, behindNat = false, role, leader, status, reason } = host;
  const letters = new Array<string>(at.size).fill(PATH_LETTERS.unknown);
  const links = at.size > MAP_HOSTS_MAX ? null : new Array<LinkView | null>(at.size).fill(null);
  const excuse = host.gone ? 'gone' : 'maintenance';
  const relays: Record<number, string> = {};
  letters[at.get(id) ?? 0] = PATH_LETTERS.self;
  for (const peer of status?.peers ?? []) {
    const place = at.get(peer.id);
    if (place === undefined) continue;
    // A host that is in maintenance or gone is expected to be off, so its paths are not drawn as faults.
    if (peer.path === 'down' && excused.has(peer.id)) continue;
    letters[place] = PATH_LETTERS[peer.path];
    const relay = relayInUse(peer);
    if (relay !== null) relays[place] = relay;
    if (links !== null) links[place] = { rttMs: peer.rttMs, loss: peer.loss, reason: peer.reason };
  }
  return {
    id,
    name,
    address: publicIp ?? publicIpv6 ?? null,
    behindNat,
    role: leader ? 'leader' : role,
    health: isExcused(host) ? excuse : (status?.health ?? reason ?? 'silent'),
    drained: host.drained === true,
    version: status?.version ?? null,
    applied: status?.raft.appliedIndex ?? null,
    paths: letters.join(''),
    links,
    relays,
  };
}

function namedNetworks({ network: { hosts }, networks }: NetworkAnswers): readonly NamedNetworkView[] {
  const reports = hosts.flatMap(({ name: host, status }) =>
    (status?.networks ?? []).map((network) => ({ host, ...network })),
  );
  return [...groupBy(reports, ({ id }) => id).values()].map((same) => {
    const [{ id, name, subnet, internal }] = same;
    const notReadyOn = same.filter(({ state }) => state !== 'ready').map(({ host }) => host);
    const { policy = 'unknown', egress = 'unknown' } = networks.find((entry) => entry.id === id) ?? {};
    return { name, subnet, internal, policy, egress, notReadyOn };
  });
}

/** The IPv4 range that subnets are leased from, read from a normalised configuration; null if it is IPv6-only. */
function poolView(config: object): PoolView | null {
  const { SubnetMin, SubnetMax, SubnetLen }: Readonly<Record<string, unknown>> = { ...config };
  if (typeof SubnetMin !== 'string' || typeof SubnetMax !== 'string' || typeof SubnetLen !== 'number')
    return null;
  return { first: SubnetMin, last: SubnetMax, subnetLength: SubnetLen };
}

/** The latest changes of leases, of the configuration and of paths, newest first. */
function latestEvents({ tenures, configHistory, network }: NetworkAnswers): readonly EventView[] {
  const events: EventView[] = [];
  const add = (at: string | null, text: string): void => {
    if (at !== null) events.push({ at, text });
  };
  for (const { subnet, nodeName, from, until } of tenures) {
    add(from, `${nodeName} got ${subnet}`);
    add(until, `${nodeName} released ${subnet}`);
  }
  for (const { at, by, changes } of configHistory)
    for (const { key, from, to } of changes)
      add(
        at,
        `${by?.name ?? 'An unknown host'} changed ${key} from ${from ?? 'nothing'} to ${to ?? 'nothing'}`,
      );
  if (network.hosts.length <= MAP_HOSTS_MAX)
    for (const { name, status } of network.hosts)
      for (const peer of status?.peers ?? [])
        add(peer.since, `${name} to ${peer.name}: ${PATH_WORDS[peer.path]}`);
  return events.sort((a, b) => Date.parse(b.at) - Date.parse(a.at)).slice(0, EVENTS_MAX);
}

const PATH_WORDS: Readonly<Record<PathState, string>> = {
  direct: 'direct path',
  vxlan: 'through the tunnel',
  wireguard: 'encrypted',
  unproven: 'path not verified yet',
  down: 'no path',
};

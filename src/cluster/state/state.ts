/**
 * The replicated state as one immutable value, the queries on it, and its snapshot. The snapshot is canonical JSON, so
 * replicas that applied the same log write equal bytes, and only those bytes are accepted. Pure.
 */

import type { ReplicaId } from '../../../raft/index.ts';
import {
  ANSWERS_MAX,
  EXPIRED_MAX,
  LEASES_MAX,
  MEMBERS_MAX,
  PEERS_MAX,
  RELEASED_MAX,
  RESERVATIONS_MAX,
  STATE_BYTES_MAX,
  TOKENS_MAX,
} from '../../config/limits.ts';
import { type NetworkConfig, networkConfig } from '../../config/network-config.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { compareIp, type Ip } from '../../lib/net/ip.ts';
import {
  canonicalJson,
  canonicalJsonPieces,
  cidr,
  DecodeError,
  integer,
  ip,
  list,
  nullable,
  type ObjectOf,
  object,
  oneOf,
  optional,
  type Parsed,
  type Parser,
  parseJsonBytes,
  record,
} from '../../lib/text/strict-json.ts';
import { type CommandResult, clusterId, epoch, featureLevel, requestId, revision } from './command.ts';
import { containerIdentities } from './containers/identities.ts';
import { namedContainers, ownedNameKeys } from './containers/names.ts';
import { labelGroups } from './containers/shared-labels.ts';
import { history } from './history.ts';
import {
  addTime,
  clusterTime,
  type Lease,
  type LeaseSnapshot,
  lease,
  leaseKey,
  subnetsOf,
} from './leases/lease.ts';
import { isHostAddress, usableLease } from './leases/usable-lease.ts';
import { caRecord } from './members/ca.ts';
import { type Member, member, replicaId } from './members/member.ts';
import { type NodeId, nodeId } from './members/node-id.ts';
import { token } from './members/token.ts';
import { type HostSlot, hostSlot, type NetworksView, namedNetworks } from './networks/named-network.ts';
import { serviceAddresses } from './networks/service-addresses.ts';
import { forwardedPorts, involves, type PortsView, publications } from './ports/forwarded-ports.ts';

/** The result of a `join`, `rejoin` or `acquire`, remembered in case the request is repeated. */
const answer = object({
  requestId,
  time: clusterTime,
  nodeId,
  /** The replica id that a `join` or `rejoin` assigned; null for an `acquire`. */
  replicaId: nullable(replicaId),
  /** The first subnet (`leaseKey`) of the lease that an `acquire` granted; null for a `join` or `rejoin`. */
  subnet: nullable(cidr),
});
type Answer = Parsed<typeof answer>;

/** How long the result of a request is remembered. No host repeats a request after this time. */
const ANSWER_LIFETIME_MS = 10 * 60_000;

const STATE = {
  /** The feature level that every member supports. No command in the log needs a higher level. */
  featureLevel,
  clusterId,
  epoch,
  /** The latest cluster time that a leader has stamped into a command. It never goes back. */
  time: clusterTime,
  /** The log index of the last command. */
  index: integer(1),
  /** The next replica id to give out. Smaller ids that no member has are retired for ever. */
  nextReplicaId: replicaId,
  config: networkConfig,
  /** The revision of the configuration, counted from 1. */
  configRevision: revision,
  /** The addresses named by `init --peers`, whose hosts become voters. */
  peers: list(ip, PEERS_MAX),
  members: mapOf(member, MEMBERS_MAX, (one) => [one.nodeId, one]),
  tokens: mapOf(token, TOKENS_MAX, (one) => [one.id, one]),
  /** The leases by `leaseKey`. No two overlap. */
  leases: mapOf(lease, LEASES_MAX, (one) => [leaseKey(one), one]),
  /** Reserved subnets, each with the host that it is reserved for. No two overlap. */
  reservations: mapOf(object({ subnet: cidr, nodeId }), RESERVATIONS_MAX, (one) => [one.subnet, one.nodeId]),
  /** Subnets that were leased before, and when each was released. None overlaps a lease. */
  released: mapOf(object({ subnet: cidr, time: clusterTime }), RELEASED_MAX, (one) => [one.subnet, one.time]),
  /** The results of recent requests, the oldest first. */
  answers: list(answer, ANSWERS_MAX),
  history,
  ca: caRecord,
  /** The container names that each host has reported. */
  names: byHost('containers', namedContainers),
  /** The names that each host knows to belong to Compose projects. Empty below feature level 7. */
  services: byHost('keys', ownedNameKeys),
  /** The named networks, the oldest first. No two ranges overlap. Empty below feature level 7. */
  networks: optional(namedNetworks),
  /**
   * The slot of each host that holds a lease, which selects its slice of each named network. Empty while there are
   * neither named networks nor forwarded ports.
   */
  slots: optional(mapOf(hostSlot, LEASES_MAX, (one) => [one.nodeId, one.slot])),
  /** The addresses of services, the oldest first. Empty below feature level 8. */
  serviceAddresses: optional(serviceAddresses),
  /** What each host shares on networks with `--share-labels`. Empty below feature level 8. */
  labels: byHost('groups', labelGroups),
  /** The containers of each host on networks with a policy. Empty below feature level 9. */
  identities: byHost('containers', containerIdentities),
  /**
   * The forwarded ports in ascending order, and what their target hosts report about them. Empty below feature
   * level 10.
   */
  ports: optional(forwardedPorts),
  publications: byHost('ports', publications),
  /**
   * A clock in ms that runs only while there is a leader. It measures how long an ephemeral host has been
   * gone. Zero below feature level 11.
   */
  leaderTime: optional(integer(0)),
  /** The replica ids of the ephemeral hosts that were removed because they were gone, the oldest first. */
  expired: optional(list(replicaId, EXPIRED_MAX)),
  /**
   * The non-ephemeral hosts that have not joined again since the cluster was recovered. Empty below feature
   * level 11.
   */
  awaited: optional(list(nodeId, LEASES_MAX)),
};
export type ClusterState = Required<ObjectOf<typeof STATE>>;

/** A parser for a map that a snapshot holds as a list. */
function mapOf<T, K, V>(
  parse: Parser<T>,
  sizeMax: number,
  entry: (item: T) => readonly [K, V],
): Parser<ReadonlyMap<K, V>> {
  return (value) => new Map(list(parse, sizeMax)(value).map(entry));
}

/** A parser for a map by host, whose values a snapshot holds in the field `key`. */
function byHost<V>(key: string, parse: Parser<V>): Parser<ReadonlyMap<NodeId, V> | undefined> {
  const entry = record((fields) => [fields.get('nodeId', nodeId), fields.get(key, parse)] as const);
  return optional(mapOf(entry, MEMBERS_MAX, (one) => one));
}

/** What applying a command gives: the next state and the result, or a refusal, which leaves the state as it was. */
export type Outcome = { readonly state: ClusterState; readonly result: CommandResult } | UserError;

/** True for a replica id that was given out once and belongs to no member now. Its messages must not be trusted. */
export function isRetired(state: ClusterState, id: ReplicaId): boolean {
  return id < state.nextReplicaId && memberByReplica(state, id) === undefined;
}

/** Cache for `memberByReplica`, because a voter looks up all of its peers after each change. */
const byReplica = new WeakMap<ClusterState['members'], ReadonlyMap<ReplicaId, Member>>();

/** The member that has a replica id; undefined also while there is no state yet. */
export function memberByReplica(state: ClusterState | null, id: ReplicaId): Member | undefined {
  if (state === null) return undefined;
  const { members } = state;
  const index = byReplica.getOrInsertComputed(
    members,
    () => new Map([...members.values()].map((one) => [one.replicaId, one])),
  );
  return index.get(id);
}

/** The current lease of a host. Draining leases, which the host is moving away from, do not count. */
export function ownLease(state: ClusterState, id: NodeId): Lease | undefined {
  return leasesHeldBy(state, id).find((one) => one.state !== 'draining');
}

/** Cache for `leasesHeldBy`, because the name service and `members` look up the lease of every host. */
const byHolder = new WeakMap<ClusterState['leases'], ReadonlyMap<NodeId, readonly Lease[]>>();

/** All leases of a host: the one that it uses, and those that it is moving away from. */
export function leasesHeldBy({ leases }: ClusterState, id: NodeId): readonly Lease[] {
  const index = byHolder.getOrInsertComputed(leases, () => Map.groupBy(leases.values(), (one) => one.nodeId));
  return index.get(id) ?? [];
}

/** The leases that a host is moving away from. */
export function drainingLeases(state: ClusterState, id: NodeId): readonly Lease[] {
  return leasesHeldBy(state, id).filter((one) => one.state === 'draining');
}

/** What the data plane of one host needs. `peers` includes absent and draining leases, which are still routed. */
export function view(state: ClusterState, nodeId: NodeId): LeaseSnapshot<NetworkConfig> {
  const peers = [...state.leases.values()]
    .filter((lease) => lease.nodeId !== nodeId)
    .flatMap((lease) => routedPart(usableLease(lease), state.config));
  const draining = drainingLeases(state, nodeId).flatMap((lease) => routedPart(lease, state.config));
  return {
    index: state.index,
    config: state.config,
    own: ownLease(state, nodeId) ?? null,
    ...(draining.length > 0 && { draining }),
    peers: peers.sort((a, b) => (leaseKey(a) < leaseKey(b) ? -1 : 1)),
    memberIps: memberIps(state),
    ...(state.networks.length > 0 && { networks: networksOf(state) }),
    ...(state.ports.length > 0 && { ports: portsOf(state) }),
  };
}

function networksOf({ networks, slots, serviceAddresses }: ClusterState): NetworksView {
  const withServices = [...new Set(serviceAddresses.map(({ network }) => network))];
  return { list: networks, slots: slotList(slots), ...(withServices.length > 0 && { withServices }) };
}

function portsOf({ ports, slots, members }: ClusterState): PortsView {
  const isInvolved = (host: NodeId): boolean =>
    members.has(host) && ports.some((port) => involves(port, host));
  return { list: ports, slots: slotList(slots).filter((slot) => isInvolved(slot.nodeId)) };
}

function slotList(slots: ClusterState['slots']): readonly HostSlot[] {
  return [...slots].map(([id, slot]) => ({ nodeId: id, slot }));
}

/**
 * The part of a lease that is still routed: a draining lease loses its subnet in an address family that was switched
 * off, because no host routes that family any more. Empty if no subnet is left.
 */
function routedPart(lease: Lease, { EnableIPv4, EnableIPv6 }: NetworkConfig): readonly Lease[] {
  if (lease.state !== 'draining') return [lease];
  const part = {
    ...lease,
    subnet: EnableIPv4 ? lease.subnet : null,
    ipv6Subnet: EnableIPv6 ? lease.ipv6Subnet : null,
  };
  return subnetsOf(part).length === 0 ? [] : [part];
}

/**
 * The addresses of all hosts with a lease: the address that a host connects from, and those on which it receives vxlan
 * packets; they may differ. A host without a lease has no containers, so it is listed only once it has a lease.
 * The address of a NAT router is left out, because non-members may share it.
 */
function memberIps({ members, leases }: ClusterState): readonly Ip[] {
  const ips = new Set<Ip>();
  for (const lease of leases.values()) {
    const { publicIp, publicIpv6, behindNat } = usableLease(lease).attributes;
    const member = members.get(lease.nodeId);
    const addresses = [
      member?.behindNat ? null : member?.address,
      ...(behindNat ? [] : [publicIp, publicIpv6]),
    ];
    for (const address of addresses) if (address && isHostAddress(address)) ips.add(address);
  }
  return [...ips].sort(compareIp);
}

/** The remembered result of an earlier request with this id, if there is one. */
export function answerTo(state: ClusterState, requestId: string, nodeId: NodeId): Answer | undefined {
  return state.answers.findLast((answer) => answer.requestId === requestId && answer.nodeId === nodeId);
}

/**
 * Returns the stored request results with `answer` added, so that a repeated request gets the same result. Drops
 * expired results and keeps the newest ANSWERS_MAX.
 */
export function remember(state: ClusterState, answer: Answer): readonly Answer[] {
  const fresh = state.answers.filter((old) => addTime(old.time, ANSWER_LIFETIME_MS) > state.time);
  return [...fresh, answer].slice(-ANSWERS_MAX);
}

/** The refusal for a late repetition of a request whose lease or replica id has been given up since. */
export function superseded(): UserError {
  return userError(
    'request-superseded',
    EXIT.conflict,
    'This request was already processed, and the lease that it acquired has since been released.',
    'Run the command again.',
  );
}

export function notAMember(state: ClusterState, nodeId: NodeId): UserError {
  return userError(
    'not-a-member',
    EXIT.refused,
    `Host ${nodeId} is not a member of cluster ${state.clusterId}.`,
    'Join it again with "tsflannel join TOKEN ADDR".',
  );
}

const FORMAT_VERSION = 3;
/** The version of the snapshot of a replica that has no state yet. */
const EMPTY_FORMAT_VERSION = 1;
const snapshot = object({
  formatVersion: oneOf(EMPTY_FORMAT_VERSION, FORMAT_VERSION),
  state: nullable(object(STATE)),
});

/** Encodes the state as a snapshot. Null is the state of a replica that has not received the first command yet. */
export function encodeState(state: ClusterState | null): Uint8Array {
  return new TextEncoder().encode(canonicalJson(documentOf(state)));
}

/** Encodes the state in pieces, because encoding a large cluster's state in one go would delay Raft heartbeats. */
export function* encodeStateInPieces(state: ClusterState | null): Generator<Uint8Array, void> {
  const encoder = new TextEncoder();
  let piece = '';
  for (const text of canonicalJsonPieces(documentOf(state), PIECE_DEPTH)) {
    piece += text;
    if (piece.length < PIECE_CHARACTERS) continue;
    yield encoder.encode(piece);
    piece = '';
  }
  yield encoder.encode(piece);
}

function documentOf(state: ClusterState | null): object {
  return state === null
    ? { formatVersion: EMPTY_FORMAT_VERSION, state }
    : { formatVersion: FORMAT_VERSION, state: plain(state) };
}

/** Depth to which the JSON is written in pieces: the document, the state and its lists. */
const PIECE_DEPTH = 3;
/** The minimum size of a piece from `encodeStateInPieces`. Encoding that much takes well below a millisecond. */
const PIECE_CHARACTERS = 16_384;

/** Decodes a snapshot of the state. Throws DecodeError for bytes that encodeState did not write. */
export function decodeState(bytes: Uint8Array): ClusterState | null {
  const stored = snapshot(parseJsonBytes(bytes, STATE_BYTES_MAX)).state;
  const state = stored && {
    ...stored,
    names: stored.names ?? new Map(),
    services: stored.services ?? new Map(),
    networks: stored.networks ?? [],
    slots: stored.slots ?? new Map(),
    serviceAddresses: stored.serviceAddresses ?? [],
    labels: stored.labels ?? new Map(),
    identities: stored.identities ?? new Map(),
    ports: stored.ports ?? [],
    publications: stored.publications ?? new Map(),
    leaderTime: stored.leaderTime ?? 0,
    expired: stored.expired ?? [],
    awaited: stored.awaited ?? [],
  };
  if (Buffer.compare(encodeState(state), bytes) !== 0) throw new DecodeError('not in canonical form');
  return state;
}

/**
 * Converts the state to plain JSON values. Maps become lists in insertion order, which the log determines. So a command
 * that iterates over a map gives the same result on a replica that started from a snapshot.
 */
function plain(whole: ClusterState): object {
  const {
    names,
    services,
    networks,
    slots,
    serviceAddresses,
    labels,
    identities,
    ports,
    publications,
    leaderTime,
    expired,
    awaited,
    ...state
  } = whole;
  return {
    ...state,
    // Empty fields of later feature levels are left out, because members that do not support them yet read this snapshot, too.
    ...(names.size > 0 && { names: [...names].map(([id, containers]) => ({ nodeId: id, containers })) }),
    ...(services.size > 0 && { services: [...services].map(([id, keys]) => ({ nodeId: id, keys })) }),
    ...(networks.length > 0 && { networks, slots: slotList(slots) }),
    ...(serviceAddresses.length > 0 && { serviceAddresses }),
    ...(labels.size > 0 && { labels: [...labels].map(([id, groups]) => ({ nodeId: id, groups })) }),
    ...(identities.size > 0 && {
      identities: [...identities].map(([id, containers]) => ({ nodeId: id, containers })),
    }),
    ...(ports.length > 0 && { ports, slots: slotList(slots) }),
    ...(publications.size > 0 && {
      publications: [...publications].map(([id, all]) => ({ nodeId: id, ports: all })),
    }),
    ...(leaderTime > 0 && { leaderTime }),
    ...(expired.length > 0 && { expired }),
    ...(awaited.length > 0 && { awaited }),
    members: [...state.members.values()],
    tokens: [...state.tokens.values()],
    leases: [...state.leases.values()],
    reservations: [...state.reservations].map(([subnet, owner]) => ({ subnet, nodeId: owner })),
    released: [...state.released].map(([subnet, time]) => ({ subnet, time })),
  };
}

/**
 * The replicated state as one immutable value, and its snapshot form: canonical JSON, so that replicas which applied
 * the same log write equal bytes. Reading accepts only the bytes that writing would have made.
 */
import type { ReplicaId } from '../../raft/index.ts';
import {
  ANSWERS_MAX,
  LEASES_MAX,
  MEMBERS_MAX,
  PEERS_MAX,
  RELEASED_MAX,
  RESERVATIONS_MAX,
  STATE_BYTES_MAX,
  TOKENS_MAX,
} from '../config/limits.ts';
import type { NetworkConfig } from '../config/network-config.ts';
import {
  canonicalJson,
  canonicalJsonPieces,
  cidr,
  DecodeError,
  type Fields,
  integer,
  ip,
  list,
  nullable,
  oneOf,
  type Parser,
  parseJsonBytes,
  record,
} from '../config/strict-json.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import { type CaRecord, caRecord } from './ca.ts';
import { clusterId, epoch, featureLevel, networkConfig, requestId, revision } from './command.ts';
import { type History, history } from './history.ts';
import { type ClusterTime, type Lease, leaseKey, type NodeId } from './lease.ts';
import { clusterTime, lease, nodeId } from './lease-codec.ts';
import { type Member, member, replicaId } from './member.ts';
import { type NamedContainer, type NamesByHost, namedContainers } from './names.ts';
import { type Token, token } from './token.ts';

/** The result of a request, kept in case its answer was lost and the request is repeated. */
export interface Answer {
  readonly requestId: string;
  readonly time: ClusterTime;
  readonly nodeId: NodeId;
  /** The result of a join; null for an acquire. */
  readonly replicaId: ReplicaId | null;
  /** The result of an acquire; null for a join. */
  readonly subnet: Cidr | null;
}

export interface ClusterState {
  /** The feature level that every member supports. The log has no command of a higher one. */
  readonly featureLevel: number;
  readonly clusterId: string;
  readonly epoch: number;
  /** The newest stamp of a leader; never goes back. */
  readonly time: ClusterTime;
  /** Log index of the last command. */
  readonly index: number;
  /** The next replica id to give out. Smaller ids that no member has are retired for ever. */
  readonly nextReplicaId: ReplicaId;
  readonly config: NetworkConfig;
  /** The revision of the configuration, counted from 1. */
  readonly configRevision: number;
  /** The addresses named by `init --peers`, whose hosts become voters. */
  readonly peers: readonly Ip[];
  readonly members: ReadonlyMap<NodeId, Member>;
  readonly tokens: ReadonlyMap<string, Token>;
  /** Leases by subnet. No two overlap. */
  readonly leases: ReadonlyMap<Cidr, Lease>;
  /** Reserved subnets and the host that may have each. No two overlap. */
  readonly reservations: ReadonlyMap<Cidr, NodeId>;
  /** Subnets that were leased before, and when each was given back. None overlaps a lease. */
  readonly released: ReadonlyMap<Cidr, ClusterTime>;
  /** Results of recent requests, the oldest first. */
  readonly answers: readonly Answer[];
  readonly history: History;
  readonly ca: CaRecord;
  /** The container names that each host has reported. */
  readonly names: NamesByHost;
}

/** Version of the snapshot's form. A replica without a state writes an empty one, which never got another version. */
const FORMAT_VERSION = 3;
const EMPTY_FORMAT_VERSION = 1;

/** True for a replica id that was given out once and belongs to no member now. Nothing from it may be believed. */
export function isRetired(state: ClusterState, id: ReplicaId): boolean {
  return id < state.nextReplicaId && memberByReplica(state, id) === undefined;
}

/** An index of each table of members, because a voter looks up all of its peers after each change. */
const byReplica = new WeakMap<ClusterState['members'], ReadonlyMap<ReplicaId, Member>>();

export function memberByReplica({ members }: ClusterState, id: ReplicaId): Member | undefined {
  const index = byReplica.get(members) ?? new Map([...members.values()].map((one) => [one.replicaId, one]));
  byReplica.set(members, index);
  return index.get(id);
}

/** The lease that a host uses, not one that it is moving away from. */
export function ownLease(state: ClusterState, id: NodeId): Lease | undefined {
  for (const one of state.leases.values()) if (one.nodeId === id && one.state !== 'draining') return one;
  return undefined;
}

/** The leases that a host is moving away from. */
export function drainingLeases(state: ClusterState, id: NodeId): readonly Lease[] {
  return [...state.leases.values()].filter((one) => one.nodeId === id && one.state === 'draining');
}

/** Encodes the state as a snapshot. Null is the state of a replica that has not received the first command yet. */
export function encodeState(state: ClusterState | null): Uint8Array {
  return new TextEncoder().encode(canonicalJson(documentOf(state)));
}

/** Encodes the state in pieces, because encoding that of a large cluster at once would delay heartbeats. */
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
/** Smallest piece of an encoded state; encoding it takes well below a millisecond. */
const PIECE_CHARACTERS = 16_384;

/** Decodes a snapshot of the state. Throws DecodeError for bytes that encodeState did not write. */
export function decodeState(bytes: Uint8Array): ClusterState | null {
  const parse = record((fields) => {
    fields.get('formatVersion', oneOf(EMPTY_FORMAT_VERSION, FORMAT_VERSION));
    return fields.get('state', nullable(record(readState)));
  });
  const state = parse(parseJsonBytes(bytes, STATE_BYTES_MAX));
  if (Buffer.compare(encodeState(state), bytes) !== 0) throw new DecodeError('not in canonical form');
  return state;
}

/**
 * Writes maps as lists in their own order, which comes from the log. So a command that walks a map gives the same
 * result on a replica that started from a snapshot.
 */
function plain({ names, ...state }: ClusterState): object {
  return {
    ...state,
    // Empty `names` are left out, because members that do not support names yet read this snapshot, too.
    ...(names.size > 0 && { names: [...names].map(([id, containers]) => ({ nodeId: id, containers })) }),
    members: [...state.members.values()],
    tokens: [...state.tokens.values()],
    leases: [...state.leases.values()],
    reservations: [...state.reservations].map(([subnet, owner]) => ({ subnet, nodeId: owner })),
    released: [...state.released].map(([subnet, time]) => ({ subnet, time })),
  };
}

function readState(fields: Fields): ClusterState {
  return {
    featureLevel: fields.get('featureLevel', featureLevel),
    clusterId: fields.get('clusterId', clusterId),
    epoch: fields.get('epoch', epoch),
    time: fields.get('time', clusterTime),
    index: fields.get('index', integer(1, Number.MAX_SAFE_INTEGER)),
    nextReplicaId: fields.get('nextReplicaId', replicaId),
    config: fields.get('config', networkConfig),
    configRevision: fields.get('configRevision', revision),
    peers: fields.get('peers', list(ip, PEERS_MAX)),
    members: keyed(fields.get('members', list(member, MEMBERS_MAX)), (one) => one.nodeId),
    tokens: keyed(fields.get('tokens', list(token, TOKENS_MAX)), (one) => one.id),
    leases: keyed(fields.get('leases', list(lease, LEASES_MAX)), leaseKey),
    reservations: new Map(fields.get('reservations', list(reservation, RESERVATIONS_MAX))),
    released: new Map(fields.get('released', list(releasedSubnet, RELEASED_MAX))),
    answers: fields.get('answers', list(answer, ANSWERS_MAX)),
    history: fields.get('history', history),
    ca: fields.get('ca', caRecord),
    names: new Map(fields.has('names') ? fields.get('names', list(namesOfHost, MEMBERS_MAX)) : []),
  };
}

const reservation: Parser<readonly [Cidr, NodeId]> = record((fields) => [
  fields.get('subnet', cidr),
  fields.get('nodeId', nodeId),
]);

const releasedSubnet: Parser<readonly [Cidr, ClusterTime]> = record((fields) => [
  fields.get('subnet', cidr),
  fields.get('time', clusterTime),
]);

const namesOfHost: Parser<readonly [NodeId, readonly NamedContainer[]]> = record((fields) => [
  fields.get('nodeId', nodeId),
  fields.get('containers', namedContainers),
]);

const answer: Parser<Answer> = record((fields) => ({
  requestId: fields.get('requestId', requestId),
  time: fields.get('time', clusterTime),
  nodeId: fields.get('nodeId', nodeId),
  replicaId: fields.get('replicaId', nullable(replicaId)),
  subnet: fields.get('subnet', nullable(cidr)),
}));

function keyed<K, V>(values: readonly V[], key: (value: V) => K): ReadonlyMap<K, V> {
  return new Map(values.map((value) => [key(value), value]));
}

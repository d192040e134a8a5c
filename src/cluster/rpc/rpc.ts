/**
 * The requests that hosts send each other over a session, and their answers, in JSON. Every field is checked, because
 * the sender may be unauthenticated; unknown fields are ignored, because the sender may run a newer version.
 * rpc-server.ts says who may send which request. The host queries are declared in queries/registry.ts.
 */

import type { Endpoint, ReplicaId } from '../../../raft/index.ts';
import { MEMBERS_MAX } from '../../config/limits.ts';
import { EXIT, type UserError } from '../../lib/errors.ts';
import {
  anyObject,
  boolean,
  cidr,
  DecodeError,
  Fields,
  flag,
  integer,
  list,
  nullable,
  oneOf,
  openObject,
  optional,
  type Parsed,
  parseJsonBytes,
  string,
  text,
  unlessMalformed,
  type Variant,
} from '../../lib/text/strict-json.ts';
import { endpoint, knownMembers, levelRecords } from '../cluster-file.ts';
import { ANCESTRIES } from '../state/applied-commands.ts';
import {
  type CommandResult,
  decodeCommand,
  decodeResult,
  encodeCommand,
  encodeResult,
  epoch,
  type Proposal,
  UnknownCommandError,
} from '../state/command.ts';
import { clusterTime, toClusterTime } from '../state/leases/lease.ts';
import { port, replicaId } from '../state/members/member.ts';
import { HISTORY_REQUEST, HISTORY_RESPONSE } from './history-protocol.ts';
import { LISTS_PAGE, LISTS_REQUEST, RELEASES_REQUEST, RELEASES_RESPONSE } from './list-protocol.ts';
import { address, hostQuery, QUERY_FIELDS } from './queries/registry.ts';
import { REPLICA_STATUS_REQUEST, REPLICA_STATUS_RESPONSE } from './replica-status-protocol.ts';

/** The maximum number of replicas in one `whereabouts` request. */
export const ADDRESS_LOOKUPS_MAX = 64;
/** The maximum number of replicas in one `try-connect` request. */
export const CONNECT_TARGETS_MAX = 16;
/** The maximum number of replicas in one `roll-call` request. */
export const ROLL_CALL_MAX = ADDRESS_LOOKUPS_MAX;
/** The maximum number of IPv6 prefixes in a `join` request. */
export const LINK_PREFIXES_MAX = 16;
export const LIST_MAX = 1_024;
const MESSAGE_LENGTH_MAX = 1_024;

const textUpTo = (lengthMax: number) => text(new RegExp(`^.{0,${lengthMax}}$`, 's'));
const pem = textUpTo(8_192);

export const CLOCK_READING = {
  time: clusterTime,
  /**
   * How reliable the time is. `measured`: counted by monotonic clocks since a leader set the time. `estimated`:
   * includes a downtime according to the wall clock. `minimum`: leaves out a downtime of unknown length.
   */
  basis: oneOf('measured', 'estimated', 'minimum'),
};

/**
 * The fields of a signed request, by which a host that cannot connect as a member proves that it holds its identity
 * key.
 */
const SIGNED = {
  /** The request id. Retries reuse it, so that a request whose answer was lost is carried out only once. */
  requestId: textUpTo(64),
  /** The public identity key; SPKI DER in base64. */
  publicKey: textUpTo(256),
  /** A signature that is valid in this session only (join-proofs.ts); base64. */
  proof: textUpTo(256),
};

/** The addresses of a joining host's container traffic, and the IPv6 prefixes of its link. */
const uplink = openObject({
  publicIp: nullable(address),
  publicIpv6: nullable(address),
  prefixes: list(cidr, LINK_PREFIXES_MAX),
});
export type Uplink = Parsed<typeof uplink>;

const REQUESTS = {
  /** Asks a host which cluster it is in, and who leads. An ephemeral host adds its own replica id. */
  probe: { replica: optional(replicaId) },
  join: {
    ...SIGNED,
    tokenId: textUpTo(64),
    secret: textUpTo(128),
    name: textUpTo(255),
    address,
    port,
    /**
     * The address on the host's interface, and whether `address` was observed behind NAT; see `LOCATION` in
     * member.ts.
     */
    localAddress: optional(address),
    behindNat: flag,
    /** The address at which the joining host has called the leader. */
    reachedAt: optional(address),
    /** Left out by a host that may add a public path to an unencrypted cluster; see first-public-path.ts. */
    uplink: optional(uplink),
    /** The role from `--voter` or `--learner`; null leaves the choice to the cluster. */
    role: nullable(oneOf('voter', 'learner')),
    /** The highest feature level that the joining host supports. */
    featureLevel: integer(0),
  },
  /**
   * Asks for a new replica id in place of `retired`, for a member whose database is damaged. With `isManual`, which
   * only the command `rejoin` sets, the member's current id is replaced even if it is newer than `retired`.
   */
  rejoin: { ...SIGNED, retired: replicaId, isManual: flag },
  /** Compares committed histories. A sender without a member's session adds `signed`. */
  history: { ...HISTORY_REQUEST, signed: optional(openObject({ ...SIGNED, nodeCert: pem, caCert: pem })) },
  /**
   * Asks for a replica's status, from which a host that cannot connect works out its recovery plan. The request also
   * reports what is wrong with the sender's data directory.
   */
  standing: { ...SIGNED, ...REPLICA_STATUS_REQUEST },
  /** Asks the leader of `term` whether its history has the sender's last command. */
  ancestry: { index: integer(0), time: integer(0), term: integer(0) },
  /** Releases the leases that the cluster keeps for a removed host. */
  'return-leases': SIGNED,
  /**
   * Asks whether another machine is running with the identity of the sender, whose address has changed. With
   * `pingsSubnet`, a reply to a ping into the sender's subnet also counts as such a machine.
   */
  presence: { ...SIGNED, pingsSubnet: boolean },
  /** Asks the leader to put a command into the log. */
  propose: { command: proposal },
  /** Asks another voter for the CA key. With `orEarlier`, a voter that lacks it sends the key of an earlier CA. */
  'ca-key': { orEarlier: optional(boolean) },
  /** Asks the leader for a new certificate for the key in the sender's member record. */
  certificate: {},
  /**
   * Asks the leader for the log index that the sender must have applied before a read is up to date. The leader first
   * confirms that it is still the leader.
   */
  'read-index': {},
  /** Asks a member for the cluster time. */
  clock: {},
  /** Asks the leader to let `target` lead, or a voter of its choice if that is null. */
  'transfer-leadership': { target: nullable(replicaId) },
  ...QUERY_FIELDS,
  /** Asks a voter to send a query on to the member `to`, and to return that member's response. */
  forward: { to: replicaId, query: hostQuery },
  /** Asks a member at which addresses it is connected to these replicas, because the sender cannot reach them. */
  whereabouts: { replicas: list(replicaId, ADDRESS_LOOKUPS_MAX) },
  /** Asks a member to open a new connection to each of these replicas, to find out whether they can vote. */
  'try-connect': { replicas: list(replicaId, CONNECT_TARGETS_MAX) },
  /** Asks the leader which hosts must not vote because other hosts cannot connect to them. */
  'blocked-hosts': {},
  /** Waits for changes in the lists of containers that a member knows. */
  lists: LISTS_REQUEST,
  /** Waits until further readers of a voter have confirmed the addresses that the sender has released. */
  releases: RELEASES_REQUEST,
  /** Asks a voter which feature levels these replicas supported when they were last seen. */
  'member-levels': { replicas: list(replicaId, MEMBERS_MAX) },
  /** Asks a voter to probe these replicas' hosts now, and to report on its sessions with them. */
  'roll-call': { replicas: list(replicaId, ROLL_CALL_MAX) },
};

const addressList = list(openObject({ replica: replicaId, endpoint: ipEndpoint }), ADDRESS_LOOKUPS_MAX);

const hostContact = openObject({
  replica: replicaId,
  isConnected: boolean,
  /** The time since the voter's last session with the host ended; null if it has had none within `watchedMs`. */
  disconnectedMs: nullable(integer(0)),
  probe: oneOf('replied', 'unanswered', 'impossible'),
});

const ANSWERS = {
  probe: {
    /**
     * `initialising`: the host's `init` is probing the hosts in `peers` for the first time. `founding`: that probe
     * found no conflict and `init` continues. `member`: the host is in a cluster.
     */
    state: oneOf('initialising', 'founding', 'member'),
    clusterId: textUpTo(64),
    epoch,
    address,
    peers: list(address, LIST_MAX),
    isLeader: boolean,
    leader: nullable(endpoint),
    /** The leader's local address, if that is not the one in `leader`. */
    leaderLocalAddress: optional(address),
    /** The address from which the probe came. */
    seenAt: optional(address),
    /** The names of the voters that the host has no contact with. */
    missing: list(textUpTo(255), LIST_MAX),
    /** The host's wall clock time, used to warn users about clock skew. */
    timeMs: integer(Number.MIN_SAFE_INTEGER),
    /** The highest feature level that the answering host supports. */
    featureLevel: integer(0),
    /** Set if the replica in the request was an ephemeral host, and was removed because it was gone. */
    hasExpired: flag,
    /** From a voter: a signature with the CA key that is valid in this session only (join-proofs.ts); base64. */
    proof: optional(textUpTo(256)),
  },
  joined: {
    clusterId: textUpTo(64),
    epoch,
    replicaId,
    nodeCert: pem,
    caCert: pem,
    known: knownMembers,
    ephemeral: flag,
  },
  /** The subnets that are free now; none if the cluster kept nothing for the host. */
  'leases-returned': { subnets: list(cidr, LIST_MAX) },
  /** What responds on another machine with the sender's identity: an agent, or only the kernel (to a subnet ping). */
  presence: { found: oneOf('agent', 'subnet', 'nothing') },
  /** The log index of a proposed command, and the state machine's result. */
  applied: { index: integer(0), result },
  'ca-key': { caKey: textUpTo(4_096) },
  /** The new certificate of the member, and the certificates of the CA. */
  certificate: { nodeCert: pem, caCert: pem },
  'read-index': { index: integer(0) },
  clock: CLOCK_READING,
  transferred: { leader: replicaId },
  /** A host's report on itself, in response to a HostQuery. The sender parses `view`. */
  'host-view': { view: anyObject },
  'not-leader': { leader: nullable(replicaId) },
  whereabouts: {
    known: addressList,
    /**
     * The connected members that cannot write. They are left out of `known`, because voters listed there count as
     * able to vote.
     */
    halted: optional(addressList),
  },
  'try-connect': {
    results: list(openObject({ replica: replicaId, succeeded: boolean }), CONNECT_TARGETS_MAX),
  },
  'blocked-hosts': {
    hosts: list(openObject({ replica: replicaId, from: list(replicaId, LIST_MAX) }), LIST_MAX),
  },
  lists: LISTS_PAGE,
  releases: RELEASES_RESPONSE,
  history: HISTORY_RESPONSE,
  standing: REPLICA_STATUS_RESPONSE,
  ancestry: { ancestry: oneOf(...ANCESTRIES) },
  'member-levels': { levels: levelRecords },
  /**
   * A voter's report on each requested host. `watchedMs` is how long the responding agent has run as a voter.
   */
  'roll-call': { watchedMs: integer(0), hosts: list(hostContact, ROLL_CALL_MAX) },
  /** It is not known whether the request was carried out. The sender can repeat it with the same ids. */
  uncertain: {},
  refused: {
    refusal: openObject({
      code: textUpTo(64),
      exitCode: oneOf(...Object.values(EXIT)),
      text: textUpTo(MESSAGE_LENGTH_MAX),
      fix: textUpTo(MESSAGE_LENGTH_MAX),
    }),
  },
};

export type RpcRequest = Variant<'method', typeof REQUESTS>;
export type RpcAnswer = Variant<'kind', typeof ANSWERS>;
export type RequestOf<M extends RpcRequest['method']> = Extract<RpcRequest, { readonly method: M }>;
export type AnswerOf<K extends RpcAnswer['kind']> = Extract<RpcAnswer, { readonly kind: K }>;

export interface RpcClient {
  /** Sends a request to another member. Resolves to undefined if the member cannot be reached. */
  ask(to: ReplicaId, request: RpcRequest, signal: AbortSignal): Promise<RpcAnswer | undefined>;
}

/** A request from a host that is not a member, or has lost its database. It is signed with the host's identity key. */
export type SignedRequest = RequestOf<'join' | 'rejoin' | 'return-leases'>;
export type JoinAnswer = AnswerOf<'joined'>;

export function isAnswer<K extends RpcAnswer['kind']>(
  answer: RpcAnswer | undefined,
  kind: K,
): answer is AnswerOf<K> {
  return answer?.kind === kind;
}

/** The members whose agents the responder is connected to, whether or not they can write. */
export function agentsIn({ known, halted = [] }: AnswerOf<'whereabouts'>): AnswerOf<'whereabouts'>['known'] {
  return [...known, ...halted];
}

/**
 * Builds the response that carries an error. Shortens a long text, such as one that lists many hosts, because
 * the receiver would discard the whole response.
 */
export function refused(refusal: UserError): AnswerOf<'refused'> {
  return { kind: 'refused', refusal: { ...refusal, text: refusal.text.slice(0, MESSAGE_LENGTH_MAX) } };
}

export function encodeRpc(message: RpcRequest | RpcAnswer): Uint8Array {
  return Buffer.from(JSON.stringify(wireForm(message)));
}

/** Converts a message for sending: commands and their results travel as text, in the JSON of their own codecs. */
function wireForm(message: RpcRequest | RpcAnswer): object {
  if ('method' in message && message.method === 'propose') {
    const command = encodeCommand({ ...message.command, time: toClusterTime(0) }); // the leader stamps it
    return { ...message, command: Buffer.from(command).toString('utf8') };
  }
  if ('kind' in message && message.kind === 'applied')
    return { ...message, result: Buffer.from(encodeResult(message.result)).toString('utf8') };
  return message;
}

/** Parses a request; undefined for anything else. */
export function parseRpcRequest(payload: Uint8Array): RpcRequest | undefined {
  return unlessMalformed(() => fieldsOf(payload).readVariant('method', REQUESTS));
}

/**
 * Parses an answer; undefined if it is malformed, or holds a command result from a newer version that is unknown here.
 */
export function parseRpcAnswer(payload: Uint8Array): RpcAnswer | undefined {
  return unlessMalformed(() => fieldsOf(payload).readVariant('kind', ANSWERS));
}

function fieldsOf(payload: Uint8Array): Fields {
  // The transport has limited the size of the frame already.
  return new Fields(parseJsonBytes(payload, Number.POSITIVE_INFINITY));
}

/** Parses an endpoint whose host is an IP address, so that an answer cannot make this host look up a name. */
function ipEndpoint(value: unknown): Endpoint {
  const parsed = endpoint(value);
  address(parsed.host);
  return parsed;
}

function proposal(value: unknown): Proposal {
  try {
    const { time: _, ...command } = decodeCommand(Buffer.from(string(value)));
    return command;
  } catch (error) {
    throw error instanceof UnknownCommandError ? new DecodeError(error.message) : error;
  }
}

function result(value: unknown): CommandResult {
  return decodeResult(Buffer.from(string(value)));
}

/**
 * The requests that hosts send each other over a session, and their answers, in JSON. The parsers are strict, because
 * nothing can be trusted before it is parsed. rpc-server.ts says who may send which request.
 */

import { type ReplicaId, toReplicaId } from '../../raft/core/types.ts';
import type { Endpoint } from '../../raft/index.ts';
import { PORT_MAX } from '../config/limits.ts';
import { DecodeError } from '../config/strict-json.ts';
import { EXIT, type ExitCode, type Refusal } from '../errors.ts';
import { type Cidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';
import { decodeCommand, encodeCommand, type Proposal, UnknownCommandError } from '../state/command.ts';
import { type CommandResult, decodeResult, encodeResult } from '../state/command-result.ts';
import { toClusterTime } from '../state/lease.ts';
import { isReplicaId, type KnownMember, parseKnownMembers } from './cluster-file.ts';

/** Asks a host which cluster it is in, and who leads. */
export interface ProbeRequest {
  readonly method: 'probe';
}
export interface JoinRequest {
  readonly method: 'join';
  /** The request id: the same in every repetition, so that a join whose answer was lost happens once. */
  readonly requestId: string;
  readonly tokenId: string;
  readonly secret: string;
  /** The identity key; SPKI DER in base64. */
  readonly publicKey: string;
  /** A signature over the TLS exporter value of this session (base64): the holder of the key speaks here and now. */
  readonly proof: string;
  readonly name: string;
  readonly address: Ip;
  readonly port: number;
  /** The wanted role, from `--voter` or `--learner`; null leaves the choice to the cluster. */
  readonly role: 'voter' | 'learner' | null;
  /** The highest feature level that the host knows. */
  readonly featureLevel: number;
}
/** Asks for a new replica id, for a member whose database is damaged. Its identity key is proof enough. */
export interface RejoinRequest {
  readonly method: 'rejoin';
  readonly requestId: string;
  /** The replica that the member was until now. */
  readonly retired: ReplicaId;
  /** The identity key; SPKI DER in base64. */
  readonly publicKey: string;
  /** The proof of the identity key: a signature as in JoinRequest. */
  readonly proof: string;
}
/** Gives back the leases that the cluster keeps for a removed host. Its identity key is proof enough. */
export interface ReturnLeasesRequest {
  readonly method: 'return-leases';
  readonly requestId: string;
  /** The identity key; SPKI DER in base64. */
  readonly publicKey: string;
  /** The proof of the identity key: a signature as in JoinRequest. */
  readonly proof: string;
}
/** Asks the leader to put a command into the log. */
export interface ProposeRequest {
  readonly method: 'propose';
  readonly command: Proposal;
}
/** Asks another voter for the CA key. */
export interface CaKeyRequest {
  readonly method: 'ca-key';
}
/** Asks the leader for a new certificate for the key in the member's record. */
export interface CertificateRequest {
  readonly method: 'certificate';
}
/**
 * Asks the leader up to which log index a read has to see. Answered once a quorum has confirmed that it still leads.
 */
export interface ReadIndexRequest {
  readonly method: 'read-index';
}
/** Asks the leader to let `target` lead, or a voter of its choice if that is null. */
export interface TransferRequest {
  readonly method: 'transfer-leadership';
  readonly target: ReplicaId | null;
}
/**
 * Asks a host how it treats packets between one of its addresses and another one. Changes nothing there. `version` is
 * that of the question's form.
 */
export interface HostViewRequest {
  readonly method: 'host-view';
  readonly version: typeof HOST_VIEW_VERSION;
  readonly src: Ip;
  readonly dst: Ip;
  /** The path by which the packets come in. `vxlan` stands for the tunnel, whatever its protocol. */
  readonly way: 'direct' | 'vxlan';
}
export const HOST_VIEW_VERSION = 1;
/** Asks for the status of the host of a replica. A voter passes the question on to a learner. */
export interface StatusRequest {
  readonly method: 'status';
  readonly of: ReplicaId;
}
/** Asks whether a host could have a WireGuard device on this port. */
export interface WireguardCheckRequest {
  readonly method: 'wireguard-check';
  readonly port: number;
}
/** Asks a member at which addresses it hears these replicas, because the asker does not hear them. */
export interface WhereaboutsRequest {
  readonly method: 'whereabouts';
  readonly replicas: readonly ReplicaId[];
}
/** A request of a host that is no member now, or has lost its database. It is signed with the host's identity key. */
export type SignedRequest = JoinRequest | RejoinRequest | ReturnLeasesRequest;
export type RpcRequest =
  | ProbeRequest
  | SignedRequest
  | ProposeRequest
  | CaKeyRequest
  | CertificateRequest
  | ReadIndexRequest
  | TransferRequest
  | HostViewRequest
  | StatusRequest
  | WireguardCheckRequest
  | WhereaboutsRequest;

export interface ProbeAnswer {
  readonly kind: 'probe';
  /**
   * The state of the answering host. `initialising`: its `init` still asks the hosts in `peers`; `founding`: it has
   * asked them and founds a cluster.
   */
  readonly state: 'initialising' | 'founding' | 'member';
  readonly clusterId: string;
  readonly epoch: number;
  readonly address: Ip;
  readonly peers: readonly Ip[];
  readonly isLeader: boolean;
  readonly leader: Endpoint | null;
  /** Names of the voters that this member has no contact with. */
  readonly missing: readonly string[];
  /** The answering host's wall clock, for people to compare. */
  readonly timeMs: number;
  /** The highest feature level that the host knows. */
  readonly featureLevel: number;
  /** From a leader: a signature with the CA key over the TLS exporter value of this session, in base64. */
  readonly proof?: string;
}
export interface JoinAnswer {
  readonly kind: 'joined';
  readonly clusterId: string;
  readonly epoch: number;
  readonly replicaId: ReplicaId;
  readonly nodeCert: string;
  readonly caCert: string;
  readonly known: readonly KnownMember[];
}
/** The answer to a return of leases: the subnets that are free now; none if nothing was kept for the host. */
export interface LeasesReturnedAnswer {
  readonly kind: 'leases-returned';
  readonly subnets: readonly Cidr[];
}
/** The answer to an applied command: its log index and the state machine's result. */
export interface AppliedAnswer {
  readonly kind: 'applied';
  readonly index: number;
  readonly result: CommandResult;
}
export interface CaKeyAnswer {
  readonly kind: 'ca-key';
  readonly caKey: string;
}
/** The new certificate of the member and those of the CA; PEM. */
export interface CertificateAnswer {
  readonly kind: 'certificate';
  readonly nodeCert: string;
  readonly caCert: string;
}
export interface ReadIndexAnswer {
  readonly kind: 'read-index';
  readonly index: number;
}
export interface TransferredAnswer {
  readonly kind: 'transferred';
  readonly leader: ReplicaId;
}
/** A host's report on itself, in answer to `host-view`, `status` and `wireguard-check`. The asker parses `view`. */
export interface HostViewAnswer {
  readonly kind: 'host-view';
  readonly view: object;
}
export interface NotLeaderAnswer {
  readonly kind: 'not-leader';
  readonly leader: ReplicaId | null;
}
export interface WhereaboutsAnswer {
  readonly kind: 'whereabouts';
  readonly known: readonly { readonly replica: ReplicaId; readonly endpoint: Endpoint }[];
}
/** The answer when it is unknown whether the request was carried out. It can be repeated with the same ids. */
export interface UncertainAnswer {
  readonly kind: 'uncertain';
}
export interface RefusedAnswer {
  readonly kind: 'refused';
  readonly refusal: Refusal;
}
export type RpcAnswer =
  | ProbeAnswer
  | JoinAnswer
  | LeasesReturnedAnswer
  | AppliedAnswer
  | CaKeyAnswer
  | CertificateAnswer
  | ReadIndexAnswer
  | TransferredAnswer
  | HostViewAnswer
  | NotLeaderAnswer
  | WhereaboutsAnswer
  | UncertainAnswer
  | RefusedAnswer;

/** Most replicas that one `whereabouts` request may name. */
export const WHEREABOUTS_MAX = 64;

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
  const value = parseRecord(payload);
  switch (value?.['method']) {
    case 'probe':
      return { method: 'probe' };
    case 'join':
      return parseJoinRequest(value);
    case 'rejoin':
      return parseRejoinRequest(value);
    case 'return-leases': {
      const { requestId, publicKey, proof } = value;
      return isText(requestId, 64) && isText(publicKey, 256) && isText(proof, 256)
        ? { method: 'return-leases', requestId, publicKey, proof }
        : undefined;
    }
    case 'propose':
      return parseProposeRequest(value['command']);
    case 'ca-key':
      return { method: 'ca-key' };
    case 'certificate':
      return { method: 'certificate' };
    case 'read-index':
      return { method: 'read-index' };
    case 'transfer-leadership': {
      const { target } = value;
      if (target !== null && !isReplicaId(target)) return undefined;
      return { method: 'transfer-leadership', target: target === null ? null : toReplicaId(target) };
    }
    case 'host-view':
      return parseHostViewRequest(value);
    case 'status':
      return isReplicaId(value['of']) ? { method: 'status', of: toReplicaId(value['of']) } : undefined;
    case 'wireguard-check': {
      const { port } = value;
      return isInteger(port) && port >= 1 && port <= PORT_MAX
        ? { method: 'wireguard-check', port }
        : undefined;
    }
    case 'whereabouts': {
      const { replicas } = value;
      if (!Array.isArray(replicas) || replicas.length > WHEREABOUTS_MAX || !replicas.every(isReplicaId))
        return undefined;
      return { method: 'whereabouts', replicas: replicas.map(toReplicaId) };
    }
    default:
      return undefined;
  }
}

function parseProposeRequest(text: unknown): ProposeRequest | undefined {
  if (typeof text !== 'string') return undefined;
  try {
    const { time: _, ...command } = decodeCommand(Buffer.from(text, 'utf8'));
    return { method: 'propose', command };
  } catch (error) {
    if (error instanceof UnknownCommandError) return undefined;
    throw error;
  }
}

function parseHostViewRequest({
  version,
  src,
  dst,
  way,
}: Record<string, unknown>): HostViewRequest | undefined {
  const from = isText(src, 64) ? parseIp(src) : undefined;
  const to = isText(dst, 64) ? parseIp(dst) : undefined;
  if (version !== HOST_VIEW_VERSION || from === undefined || to === undefined) return undefined;
  if (way !== 'direct' && way !== 'vxlan') return undefined;
  return { method: 'host-view', version, src: from, dst: to, way };
}

function parseJoinRequest(value: Record<string, unknown>): JoinRequest | undefined {
  const { requestId, tokenId, secret, publicKey, proof, name, address, port, role, featureLevel } = value;
  if (!isText(requestId, 64) || !isText(tokenId, 64) || !isText(secret, 128)) return undefined;
  if (!isText(publicKey, 256) || !isText(proof, 256) || !isText(name, 255) || !isPort(port)) return undefined;
  const ip = isText(address, 64) ? parseIp(address) : undefined;
  if (ip === undefined || (role !== null && role !== 'voter' && role !== 'learner')) return undefined;
  if (!isInteger(featureLevel)) return undefined;
  const host = { publicKey, proof, name, address: ip, port, featureLevel };
  return { method: 'join', requestId, tokenId, secret, role, ...host };
}

function parseRejoinRequest(value: Record<string, unknown>): RejoinRequest | undefined {
  const { requestId, retired, publicKey, proof } = value;
  if (!isText(requestId, 64) || !isReplicaId(retired) || !isText(publicKey, 256) || !isText(proof, 256))
    return undefined;
  return { method: 'rejoin', requestId, retired: toReplicaId(retired), publicKey, proof };
}

/** Parses an answer; undefined for anything else. */
export function parseRpcAnswer(payload: Uint8Array): RpcAnswer | undefined {
  const value = parseRecord(payload);
  switch (value?.['kind']) {
    case 'probe':
      return parseProbeAnswer(value);
    case 'joined':
      return parseJoinAnswer(value);
    case 'leases-returned': {
      const { subnets } = value;
      if (!isTexts(subnets)) return undefined;
      return { kind: 'leases-returned', subnets: subnets.flatMap((text) => parseCidr(text) ?? []) };
    }
    case 'applied':
      return parseApplied(value);
    case 'ca-key':
      return isText(value['caKey'], 4096) ? { kind: 'ca-key', caKey: value['caKey'] } : undefined;
    case 'certificate': {
      const { nodeCert, caCert } = value;
      return isText(nodeCert, 8192) && isText(caCert, 8192)
        ? { kind: 'certificate', nodeCert, caCert }
        : undefined;
    }
    case 'read-index':
      return isInteger(value['index']) ? { kind: 'read-index', index: value['index'] } : undefined;
    case 'transferred':
      return isReplicaId(value['leader'])
        ? { kind: 'transferred', leader: toReplicaId(value['leader']) }
        : undefined;
    case 'host-view':
      return isRecord(value['view']) ? { kind: 'host-view', view: value['view'] } : undefined;
    case 'not-leader':
      return {
        kind: 'not-leader',
        leader: isReplicaId(value['leader']) ? toReplicaId(value['leader']) : null,
      };
    case 'whereabouts':
      return parseWhereabouts(value['known']);
    case 'uncertain':
      return { kind: 'uncertain' };
    case 'refused':
      return parseRefused(value['refusal']);
    default:
      return undefined;
  }
}

/** Parses an `applied` answer. A newer leader's result may be unreadable here; its effect still arrives with the log. */
function parseApplied({ index, result }: Record<string, unknown>): AppliedAnswer | undefined {
  if (typeof index !== 'number' || typeof result !== 'string') return undefined;
  try {
    return { kind: 'applied', index, result: decodeResult(Buffer.from(result, 'utf8')) };
  } catch (error) {
    if (error instanceof DecodeError) return undefined;
    throw error;
  }
}

function parseProbeAnswer(value: Record<string, unknown>): ProbeAnswer | undefined {
  const { state, clusterId, epoch, address, peers, isLeader, leader, missing, timeMs, featureLevel, proof } =
    value;
  if ((state !== 'initialising' && state !== 'founding' && state !== 'member') || !isText(clusterId, 64))
    return undefined;
  const ip = isText(address, 64) ? parseIp(address) : undefined;
  if (ip === undefined || typeof epoch !== 'number' || typeof isLeader !== 'boolean') return undefined;
  if (!isTexts(peers) || !isTexts(missing) || !isInteger(timeMs) || !isInteger(featureLevel))
    return undefined;
  return {
    kind: 'probe',
    state,
    clusterId,
    epoch,
    address: ip,
    peers: peers.map(parseIp).filter((peer) => peer !== undefined),
    isLeader,
    leader: parseEndpoint(leader) ?? null,
    missing,
    timeMs,
    featureLevel,
    ...(isText(proof, 256) && { proof }),
  };
}

function parseJoinAnswer(value: Record<string, unknown>): JoinAnswer | undefined {
  const { clusterId, epoch, replicaId, nodeCert, caCert, known } = value;
  if (!isText(clusterId, 64) || !isText(nodeCert, 8192) || !isText(caCert, 8192)) return undefined;
  const members = parseKnownMembers(known);
  if (typeof epoch !== 'number' || !isReplicaId(replicaId) || members === undefined) return undefined;
  return {
    kind: 'joined',
    clusterId,
    epoch,
    replicaId: toReplicaId(replicaId),
    nodeCert,
    caCert,
    known: members,
  };
}

function parseWhereabouts(value: unknown): WhereaboutsAnswer | undefined {
  if (!Array.isArray(value) || value.length > WHEREABOUTS_MAX) return undefined;
  const known = value.map((one: unknown) => {
    const endpoint = isRecord(one) ? parseEndpoint(one['endpoint']) : undefined;
    if (!isRecord(one) || !isReplicaId(one['replica']) || endpoint === undefined) return undefined;
    return parseIp(endpoint.host) === undefined
      ? undefined
      : { replica: toReplicaId(one['replica']), endpoint };
  });
  const good = known.filter((one) => one !== undefined);
  return good.length === known.length ? { kind: 'whereabouts', known: good } : undefined;
}

function parseRefused(value: unknown): RefusedAnswer | undefined {
  if (!isRecord(value)) return undefined;
  const { code, exitCode, text, fix } = value;
  if (!isText(code, 64) || !isText(text, 1024) || !isText(fix, 1024) || !isExitCode(exitCode))
    return undefined;
  return { kind: 'refused', refusal: { code, exitCode, text, fix } };
}

function parseEndpoint(value: unknown): Endpoint | undefined {
  if (!isRecord(value)) return undefined;
  const { host, port } = value;
  return isText(host, 64) && isPort(port) ? { host, port } : undefined;
}

function parseRecord(payload: Uint8Array): Record<string, unknown> | undefined {
  try {
    const value: unknown = JSON.parse(Buffer.from(payload).toString('utf8'));
    return isRecord(value) ? value : undefined;
  } catch {
    return undefined;
  }
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function isText(value: unknown, maxLength: number): value is string {
  return typeof value === 'string' && value.length <= maxLength;
}

function isTexts(value: unknown): value is string[] {
  return Array.isArray(value) && value.length <= 1024 && value.every((item) => isText(item, 255));
}

function isInteger(value: unknown): value is number {
  return Number.isSafeInteger(value);
}

function isPort(value: unknown): value is number {
  return typeof value === 'number' && Number.isInteger(value) && value >= 1 && value <= 65_535;
}

function isExitCode(value: unknown): value is ExitCode {
  return Object.values<unknown>(EXIT).includes(value);
}

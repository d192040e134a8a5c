/**
 * Answers the requests of other hosts. Permissions depend on the identity that the session has proven, never on the
 * content of a request. A bad request gets a refusal and has no other effect.
 */

import type { Caller, PeerStatus, RaftSummary, ReplicaId } from '../../../raft/index.ts';
import { statusForLearners } from '../../api/problems/for-learners.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { programVersion } from '../../lib/program/version.ts';
import type { RollCall } from '../absence/roll-call.ts';
import { type AdmittingReplica, answerSigned } from '../admission/admission.ts';
import type { FoundingRound } from '../admission/founding.ts';
import { JoinAttempts, knownSubject } from '../admission/join-attempts.ts';
import type { Credentials } from '../certificates/credentials.ts';
import type { Membership } from '../cluster-file.ts';
import type { Leadership } from '../leader/leader.ts';
import type { MemberLevels } from '../leader/member-levels.ts';
import type { DiskFaults } from '../peers/disk-faults.ts';
import { addressesHeard } from '../peers/member-addresses.ts';
import type { PeerDirectory } from '../peers/peer-directory.ts';
import type { PresenceServer } from '../peers/presence.ts';
import { Forwarder, type ForwardingReplica } from '../rpc/forwarding.ts';
import { proveLeadership } from '../rpc/join-proofs.ts';
import { HOST_QUERIES, type HostQuery, isHostQuery, type QueryMethod } from '../rpc/queries/registry.ts';
import {
  type AnswerOf,
  encodeRpc,
  LIST_MAX,
  parseRpcRequest,
  type RequestOf,
  type RpcAnswer,
  type RpcRequest,
  refused,
  type SignedRequest,
} from '../rpc/rpc.ts';
import { FEATURE_LEVEL } from '../state/command.ts';
import { authorize, type Sender } from '../state/permissions.ts';
import { memberByReplica } from '../state/state.ts';
import type { ClusterClock } from '../time/cluster-clock.ts';
import { type Prober, tryConnect } from '../voting/connect-attempts.ts';
import { type AskedReplica, ancestryAt } from './ancestry-check.ts';

/** Answers members' queries about this host. Throws TsflannelError to refuse a query. */
export type HostViewer = (query: HostQuery) => Promise<object>;

/** Responds to a member's request for lists of containers or their confirmations, as soon as there is a change to tell. */
export type ListServer = (reader: ReplicaId, request: RequestOf<'lists' | 'releases'>) => Promise<RpcAnswer>;

/** Responds to a comparison of histories; null for a caller that may not compare. */
export type HistoryServer = (caller: Caller, request: RequestOf<'history'>) => AnswerOf<'history'> | null;

/** The part of a replica that the server uses. */
interface ServingReplica
  extends AdmittingReplica,
    ForwardingReplica,
    Pick<Prober, 'isConnectedAndWritable' | 'until'> {
  readonly raft: RaftSummary;
  readonly appliedCommands: AskedReplica['appliedCommands'];
  readonly leadership: Leadership;
  readonly levels: MemberLevels;
  readonly credentials: AdmittingReplica['credentials'] & Pick<Credentials, 'caKeys'>;
  readonly clock: Pick<ClusterClock, 'reading'>;
  readonly presence: Pick<PresenceServer, 'respond'>;
  readonly diskFaults: Pick<DiskFaults, 'respond'>;
  readonly rollCall: Pick<RollCall, 'call' | 'probe' | 'respond'>;
  peer(id: ReplicaId): PeerStatus | undefined;
  readonly directory: Pick<PeerDirectory, 'endpointsOf' | 'publicEndpointOf'>;
  missingVoters(): readonly { readonly name: string }[];
}

export interface RpcServerOptions {
  readonly membership: Membership;
  /** The address that this host announces. */
  readonly address: Ip;
  /** The hosts in `init --peers` while this host is creating a cluster; else null. */
  readonly founding: readonly Ip[] | null;
  readonly log: Log;
}

/** Who may send each request other than a host query. A `forward` is allowed to those who may send the query in it. */
const ALLOWED: Readonly<
  Record<Exclude<RpcRequest['method'], 'forward' | QueryMethod>, 'anybody' | 'member' | 'voter'>
> = {
  probe: 'anybody',
  join: 'anybody',
  rejoin: 'anybody',
  'return-leases': 'anybody',
  presence: 'anybody',
  history: 'anybody',
  standing: 'anybody',
  ancestry: 'member',
  propose: 'member',
  'ca-key': 'voter',
  certificate: 'member',
  'read-index': 'member',
  clock: 'member',
  lists: 'member',
  releases: 'member',
  'transfer-leadership': 'voter',
  whereabouts: 'member',
  'try-connect': 'voter',
  'blocked-hosts': 'member',
  'member-levels': 'member',
  'roll-call': 'voter',
};

export class RpcServer {
  /** The stage of this host's `init`, which is reported in answers to `probe` while the cluster is being created. */
  foundingRound: FoundingRound = 'initialising';
  /** Answers members' queries about this host; null while its data plane does not run. */
  hostViewer: HostViewer | null = null;
  listServer: ListServer | null = null;
  historyServer: HistoryServer | null = null;
  readonly #replica: ServingReplica;
  readonly #options: RpcServerOptions;
  readonly #joinAttempts: JoinAttempts;
  readonly #forwarder: Forwarder;
  /** The public keys whose signed requests are being served. */
  readonly #admitting = new Set<string>();

  constructor(replica: ServingReplica, options: RpcServerOptions) {
    this.#replica = replica;
    this.#options = options;
    this.#joinAttempts = new JoinAttempts(options.log);
    this.#forwarder = new Forwarder(replica);
  }

  /** Answers one request. Never rejects for bad input: the answer says what was wrong. */
  async answer(caller: Caller, payload: Uint8Array): Promise<Uint8Array> {
    const request = parseRpcRequest(payload);
    if (request === undefined) return encodeRpc(refused(notUnderstood()));
    try {
      return encodeRpc(this.#limitedTo(caller, request, await this.#answer(caller, request)));
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return encodeRpc(refused(error.refusal));
    }
  }

  async #answer(caller: Caller, request: RpcRequest): Promise<RpcAnswer> {
    const replica = this.#replica;
    const sender = this.#senderOf(caller);
    const asked = request.method === 'forward' ? request.query : request;
    const allowed = isHostQuery(asked) ? HOST_QUERIES[asked.method].allowed : ALLOWED[asked.method];
    if (allowed !== 'anybody' && sender === undefined) return refused(notAMember());
    if (allowed === 'voter' && sender?.role !== 'voter') return refused(notAMember());
    switch (request.method) {
      case 'probe':
        return this.#probe(caller, request);
      case 'join':
      case 'rejoin':
      case 'return-leases':
        return await this.#answerLimited(caller, request);
      case 'presence':
        return await replica.presence.respond(request, caller);
      case 'history':
        return this.historyServer?.(caller, request) ?? refused(notAMember());
      case 'standing':
        return (await replica.diskFaults.respond(request, caller)) ?? refused(notAMember());
      case 'ancestry':
        return { kind: 'ancestry', ancestry: await ancestryAt(replica, request, sender?.role === 'voter') };
      case 'propose': {
        const refusal = sender === undefined ? notAMember() : authorize(request.command, sender);
        return refusal === null
          ? await replica.leadership.serve(request, caller.remoteAddress)
          : refused(refusal);
      }
      case 'read-index':
      case 'transfer-leadership':
        return await replica.leadership.serve(request);
      case 'lists':
      case 'releases':
        if (this.listServer === null || caller.replica === null) return { kind: 'uncertain' };
        return await this.listServer(caller.replica, request);
      case 'clock':
        return { kind: 'clock', ...replica.clock.reading };
      case 'ca-key':
        return this.#caKey(caller, request);
      case 'certificate':
        return this.#certificate(caller);
      case 'whereabouts':
        return addressesHeard(replica, request.replicas);
      case 'try-connect':
        return await tryConnect(replica, request.replicas);
      case 'blocked-hosts': {
        const hosts = [...replica.leadership.blocked].map(([id, from]) => ({ replica: id, from }));
        return { kind: 'blocked-hosts', hosts: hosts.slice(0, LIST_MAX) };
      }
      case 'member-levels':
        return { kind: 'member-levels', levels: replica.levels.recordsOf(request.replicas) };
      case 'roll-call':
        return await replica.rollCall.respond(request.replicas);
      case 'version':
        // The leader asks before a promotion, which does not wait for this host's data plane.
        return { kind: 'host-view', view: { version: programVersion() } };
      case 'forward':
        return await this.#forwarder.forward(caller.replica, request);
      default:
        if (this.hostViewer === null) return { kind: 'uncertain' };
        return { kind: 'host-view', view: await this.hostViewer(request) };
    }
  }

  /** Removes what a learner must not know from a status, whether it is this host's own or a forwarded one. */
  #limitedTo(caller: Caller, request: RpcRequest, answer: RpcAnswer): RpcAnswer {
    const { method } = request.method === 'forward' ? request.query : request;
    if (method !== 'status' || answer.kind !== 'host-view' || this.#senderOf(caller)?.role === 'voter')
      return answer;
    return { kind: 'host-view', view: statusForLearners(answer.view) };
  }

  /** The node id and role of the caller, from the member records; undefined if the caller is not a member. */
  #senderOf({ replica: caller }: Caller): Sender | undefined {
    const { state, raft } = this.#replica;
    const member = caller === null ? undefined : memberByReplica(state, caller);
    if (caller === null || member === undefined) return undefined;
    return { nodeId: member.nodeId, role: raft.configuration.voters.includes(caller) ? 'voter' : 'learner' };
  }

  #probe(caller: Caller, request: RequestOf<'probe'>): AnswerOf<'probe'> {
    const replica = this.#replica;
    const { membership, founding, address } = this.#options;
    const { state, raft, credentials } = replica;
    const isLeader = raft.role === 'leader' && state !== null;
    // Prove to anonymous callers that this host holds the CA key. A joining host needs that proof from the leader,
    // and a member that has missed a promotion needs it from the new voter. Both connect anonymously to get it.
    const authority = state !== null && caller.replica === null ? credentials.authority(state) : null;
    const leader = replica.knownVoters().find(({ replicaId }) => replicaId === raft.leader);
    const seenAt = parseIp(caller.remoteAddress);
    return {
      kind: 'probe',
      state: founding !== null && state === null ? this.foundingRound : 'member',
      clusterId: membership.clusterId,
      epoch: membership.epoch,
      address,
      peers: founding ?? [],
      isLeader,
      leader: raft.leader === null ? null : (replica.directory.publicEndpointOf(raft.leader) ?? null),
      ...(leader?.localAddress && { leaderLocalAddress: leader.localAddress }),
      ...(seenAt && { seenAt }),
      missing: replica.missingVoters().map(({ name }) => name),
      timeMs: Date.now(),
      featureLevel: FEATURE_LEVEL,
      ...(request.replica !== undefined && state?.expired.includes(request.replica) && { hasExpired: true }),
      ...(authority !== null && { proof: proveLeadership(authority, membership.clusterId, caller) }),
    };
  }

  /** Answers a signed request, unless too many requests from the caller's address have been refused recently. */
  async #answerLimited(caller: Caller, request: SignedRequest): Promise<RpcAnswer> {
    const replica = this.#replica;
    const { state, raft } = replica;
    if (state === null || raft.role !== 'leader') return { kind: 'not-leader', leader: raft.leader };
    const source = { address: caller.remoteAddress, subject: knownSubject(state, request) };
    const tooMany = this.#joinAttempts.refusal(source, performance.now());
    if (tooMany !== null) return refused(tooMany);
    // Serve one request per public key at a time. Copies of one disk image may join at the same moment, and the
    // second must be checked against the member record of the first.
    const { publicKey } = request;
    if (this.#admitting.has(publicKey)) return { kind: 'uncertain' };
    this.#admitting.add(publicKey);
    const answer = await answerSigned(replica, state, request, caller).finally(() =>
      this.#admitting.delete(publicKey),
    );
    // Conflicts (exit 7) do not count as failed attempts: a rejoining host retries until its old replica disconnects.
    if (answer.kind === 'refused' && answer.refusal.exitCode === EXIT.refused)
      this.#joinAttempts.noteRefused(source, answer.refusal, performance.now());
    return answer;
  }

  /** Gives the CA key to the caller if the replicated CA record lists it as a holder of the key. */
  #caKey({ replica: caller }: Caller, { orEarlier }: RequestOf<'ca-key'>): RpcAnswer {
    const { credentials, state } = this.#replica;
    if (caller === null || state?.ca.holders.includes(caller) !== true) return refused(notAMember());
    const caKey = credentials.authority(state)?.caKey ?? (orEarlier ? credentials.caKeys[0] : undefined);
    return caKey === undefined ? { kind: 'uncertain' } : { kind: 'ca-key', caKey };
  }

  /** Signs a new certificate for the key in the caller's record. */
  #certificate({ replica: caller }: Caller): RpcAnswer {
    const { credentials, state } = this.#replica;
    const member = caller === null ? undefined : memberByReplica(state, caller);
    const certificates = member === undefined ? null : credentials.certify(member, state);
    return certificates === null ? { kind: 'uncertain' } : { kind: 'certificate', ...certificates };
  }
}

function notUnderstood(): UserError {
  return userError(
    'not-understood',
    EXIT.failed,
    'The other host does not understand the request.',
    'Run the same version of tsflannel on all hosts, or consecutive versions.',
  );
}

function notAMember(): UserError {
  return userError(
    'not-a-member',
    EXIT.refused,
    'Only cluster members may send this request.',
    'Join the cluster first.',
  );
}

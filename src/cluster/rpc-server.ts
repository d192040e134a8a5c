/**
 * Answers the requests of other hosts. Decides by who the caller has proven to be, never by what it says of itself. A
 * bad request costs its sender a refusal, and nobody else anything.
 */
import type { Caller } from '../../raft/index.ts';
import { EXIT, type Refusal, refuse, TsflannelError } from '../errors.ts';
import { FEATURE_LEVEL } from '../state/command.ts';
import { authorize, type Sender } from '../state/permissions.ts';
import { memberByReplica } from '../state/state.ts';
import { admit, readmit, takeLeasesBack } from './admission.ts';
import type { FoundingRound } from './founding.ts';
import { JoinAttempts } from './join-attempts.ts';
import { proveLeadership } from './join-proofs.ts';
import { addressesHeard } from './member-addresses.ts';
import type { Replica, ReplicaOptions } from './replica.ts';
import {
  encodeRpc,
  type HostViewRequest,
  type ProbeAnswer,
  parseRpcRequest,
  type RpcAnswer,
  type RpcRequest,
  type SignedRequest,
  type StatusRequest,
  type WireguardCheckRequest,
} from './rpc.ts';

/** Answers questions about this host. Throws TsflannelError for a question that is not a member's to ask. */
export type HostViewer = (
  question: HostViewRequest | StatusRequest | WireguardCheckRequest,
) => Promise<object>;

export interface RpcServerOptions
  extends Pick<ReplicaOptions, 'membership' | 'founding' | 'address' | 'log'> {
  readonly replica: Pick<
    Replica,
    | 'state'
    | 'raft'
    | 'clusterTime'
    | 'credentials'
    | 'leadership'
    | 'endpointsOf'
    | 'missingVoters'
    | 'knownVoters'
    | 'hears'
    | 'peers'
  >;
}

/** The kind of caller that may send each request. */
const ASKERS: Readonly<Record<RpcRequest['method'], 'anybody' | 'member' | 'voter'>> = {
  probe: 'anybody',
  join: 'anybody',
  rejoin: 'anybody',
  'return-leases': 'anybody',
  propose: 'member',
  'ca-key': 'voter',
  certificate: 'member',
  'read-index': 'member',
  'transfer-leadership': 'voter',
  'host-view': 'member',
  status: 'member',
  'wireguard-check': 'voter',
  whereabouts: 'member',
};

export class RpcServer {
  /** How far the `init` of this host is, while it founds a cluster. */
  foundingRound: FoundingRound = 'initialising';
  /** Answers members' questions about this host; null while its data plane does not run. */
  hostViewer: HostViewer | null = null;
  readonly #options: RpcServerOptions;
  readonly #joinAttempts: JoinAttempts;

  constructor(options: RpcServerOptions) {
    this.#options = options;
    this.#joinAttempts = new JoinAttempts(options.log);
  }

  /** Answers one request. Never rejects for bad input: the answer says what was wrong. */
  async answer(caller: Caller, payload: Uint8Array): Promise<Uint8Array> {
    const request = parseRpcRequest(payload);
    if (request === undefined) return encodeRpc(refused(notUnderstood()));
    try {
      return encodeRpc(await this.#answer(caller, request));
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return encodeRpc(refused(error.refusal));
    }
  }

  async #answer(caller: Caller, request: RpcRequest): Promise<RpcAnswer> {
    const { replica } = this.#options;
    const sender = this.#senderOf(caller);
    const asker = ASKERS[request.method];
    if (asker !== 'anybody' && sender === undefined) return refused(notAMember());
    if (asker === 'voter' && sender?.role !== 'voter') return refused(notAMember());
    switch (request.method) {
      case 'probe':
        return this.#probe(caller);
      case 'join':
      case 'rejoin':
      case 'return-leases':
        return await this.#answerSigned(caller, request);
      case 'propose': {
        const refusal = sender === undefined ? notAMember() : authorize(request.command, sender);
        return refusal === null ? await replica.leadership.serve(request) : refused(refusal);
      }
      case 'read-index':
      case 'transfer-leadership':
        return await replica.leadership.serve(request);
      case 'ca-key':
        return this.#caKey(caller);
      case 'certificate':
        return this.#certificate(caller);
      case 'host-view':
      case 'status':
      case 'wireguard-check':
        if (this.hostViewer === null) return { kind: 'uncertain' };
        return { kind: 'host-view', view: await this.hostViewer(request) };
      case 'whereabouts':
        return addressesHeard(replica, request.replicas);
    }
  }

  /** The member that calls, by the member records; undefined for any other caller. */
  #senderOf({ replica: caller }: Caller): Sender | undefined {
    const { state, raft } = this.#options.replica;
    const member = caller === null || state === null ? undefined : memberByReplica(state, caller);
    if (caller === null || member === undefined) return undefined;
    return { nodeId: member.nodeId, role: raft.configuration.voters.includes(caller) ? 'voter' : 'learner' };
  }

  #probe(caller: Caller): ProbeAnswer {
    const { replica, membership, founding, address } = this.#options;
    const { state, raft, credentials } = replica;
    const isLeader = raft.role === 'leader' && state !== null;
    // Joiners ask for the proof; members know the leader by its record.
    const authority = isLeader && caller.replica === null ? credentials.authority(state) : null;
    return {
      kind: 'probe',
      state: founding !== null && state === null ? this.foundingRound : 'member',
      clusterId: membership.clusterId,
      epoch: membership.epoch,
      address,
      peers: founding ?? [],
      isLeader,
      leader: raft.leader === null ? null : (replica.endpointsOf(raft.leader)[0] ?? null),
      missing: replica.missingVoters().map(({ name }) => name),
      timeMs: Date.now(),
      featureLevel: FEATURE_LEVEL,
      ...(authority !== null && { proof: proveLeadership(authority, membership.clusterId, caller) }),
    };
  }

  async #answerSigned(caller: Caller, request: SignedRequest): Promise<RpcAnswer> {
    const { replica } = this.#options;
    const { state, raft } = replica;
    if (state === null || raft.role !== 'leader') return { kind: 'not-leader', leader: raft.leader };
    const tooMany = this.#joinAttempts.refusal(caller.remoteAddress, performance.now());
    if (tooMany !== null) return refused(tooMany);
    const answer =
      request.method === 'join'
        ? await admit(replica, state, request, caller)
        : request.method === 'rejoin'
          ? await readmit(replica, state, request, caller)
          : await takeLeasesBack(replica, state, request, caller);
    // A conflict is no attempt to get in: a host that comes back asks until its old replica has gone.
    if (answer.kind === 'refused' && answer.refusal.exitCode === EXIT.refused)
      this.#joinAttempts.noteRefused(caller.remoteAddress, answer.refusal, performance.now());
    return answer;
  }

  /** Answers a request for the CA key, only for replicas to which the log gives the key. */
  #caKey({ replica: caller }: Caller): RpcAnswer {
    const { credentials, state } = this.#options.replica;
    if (caller === null || state?.ca.holders.includes(caller) !== true) return refused(notAMember());
    const authority = credentials.authority(state);
    return authority === null ? { kind: 'uncertain' } : { kind: 'ca-key', caKey: authority.caKey };
  }

  /** Signs a new certificate for the key in the caller's record. */
  #certificate({ replica: caller }: Caller): RpcAnswer {
    const { credentials, state } = this.#options.replica;
    const member = state === null || caller === null ? undefined : memberByReplica(state, caller);
    const certificates = member === undefined ? null : credentials.certify(member, state);
    return certificates === null ? { kind: 'uncertain' } : { kind: 'certificate', ...certificates };
  }
}

function refused(refusal: Refusal): RpcAnswer {
  return { kind: 'refused', refusal };
}

function notUnderstood(): Refusal {
  return refuse(
    'not-understood',
    EXIT.failed,
    'The other host does not understand the request.',
    'Run the same version of tsflannel on all hosts, or versions that are one apart.',
  );
}

function notAMember(): Refusal {
  return refuse(
    'not-a-member',
    EXIT.refused,
    'Only a member of the cluster may ask for this.',
    'Join the cluster first.',
  );
}

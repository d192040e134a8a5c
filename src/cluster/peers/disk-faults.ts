/**
 * Tracks the other hosts that have a disk fault: their data is rolled back or damaged. A host is listed when this
 * host refuses its session, or when it reports the fault in a `standing` request. It stays listed until it
 * connects, or gets a new replica id.
 */
import type { Caller, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { provesIdentity } from '../rpc/join-proofs.ts';
import type { Fault } from '../rpc/replica-status-protocol.ts';
import type { AnswerOf, RequestOf, RpcClient } from '../rpc/rpc.ts';
import { type Member, nodeIdOf } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { isRetired, memberByReplica, ownLease } from '../state/state.ts';
import { type ReportingReplica, replicaStatusOf } from './replica-status.ts';

/**
 * The timeout of the probe that checks whether a connected agent still runs. An open session is no proof, because
 * it lingers for a while after the peer's machine is reverted.
 */
const RESPONSE_MS = 1_000;

interface RespondingReplica extends ReportingReplica, RpcClient {
  readonly conflictWith: ReplicaId | null;
  reachesAgent(replica: ReplicaId): boolean;
}

export interface HostWithDiskFault {
  readonly member: Member;
  /** The fault that the host has reported; null if this host has only refused its session. */
  readonly fault: Fault | null;
}

export class DiskFaults {
  /** Called when a host is added, or has reported more about its fault. */
  onChange: () => void = () => undefined;
  readonly #replica: RespondingReplica;
  readonly #faults = new Map<ReplicaId, Fault | null>();

  constructor(replica: RespondingReplica) {
    this.#replica = replica;
  }

  get all(): readonly HostWithDiskFault[] {
    const replica = this.#replica;
    return [...this.#faults].flatMap(([id, fault]) => {
      const member = memberByReplica(replica.state, id);
      return member === undefined || replica.reachesAgent(id) || !this.#connectsTo(id)
        ? []
        : [{ member, fault }];
    });
  }

  /**
   * True if no member is recorded with a fault. Unlike `all`, this also counts a host whose old session is
   * still open.
   */
  get isEmpty(): boolean {
    return !this.#faults.keys().some((id) => memberByReplica(this.#replica.state, id) !== undefined);
  }

  /**
   * The node ids of the hosts with a fault, and of the disconnected hosts that a stopped voter has reported
   * as rolled back.
   */
  get ids(): readonly NodeId[] {
    const replica = this.#replica;
    const { all } = this;
    const named = all.flatMap(({ member, fault }) =>
      replica.trust.countsAsVoter(member.replicaId) ? (fault?.unfit ?? []) : [],
    );
    const absent = named
      .flatMap((nodeId) => replica.state?.members.get(nodeId) ?? [])
      .filter(({ replicaId }) => replicaId !== replica.id && !replica.reachesAgent(replicaId));
    return [...new Set([...all.map(({ member }) => member), ...absent].map(({ nodeId }) => nodeId))];
  }

  /**
   * Records a peer whose session this host has refused because the peer's disk was rolled back, unless that
   * peer's agent still responds.
   */
  async noteRefusal(peer: ReplicaId): Promise<void> {
    if (this.#faults.has(peer) || (await this.#isRunning(peer))) return;
    this.#note(peer, this.#faults.get(peer) ?? null);
  }

  noteSession(peer: ReplicaId): void {
    this.#faults.delete(peer);
  }

  async respond(request: RequestOf<'standing'>, caller: Caller): Promise<AnswerOf<'standing'> | null> {
    const replica = this.#replica;
    const { state } = replica;
    if (state === null || !provesIdentity(request, caller)) return null;
    const nodeId = nodeIdOf(request.publicKey);
    const member = state.members.get(nodeId);
    const { fault } = request;
    const isClone = member !== undefined && fault !== undefined && (await this.#isRunning(member.replicaId));
    // A host that has missed a recovery is not listed: it still runs, so epoch-watch.ts can ask it.
    const hasDiskFault = fault !== undefined && fault.kind !== 'missed-recovery' && !isClone;
    if (member !== undefined && hasDiskFault) this.#note(member.replicaId, fault);
    const mayKnow = member !== undefined || ownLease(state, nodeId) !== undefined;
    const status = mayKnow ? replicaStatusOf(replica, this.ids) : null;
    const absence = isRetired(state, request.replica) ? 'removed' : 'unknown';
    const presence = isClone ? 'running' : 'member';
    return {
      kind: 'standing',
      sender: member === undefined ? absence : presence,
      ...(status && { standing: status }),
      ...(status && replica.conflictWith !== null && { hasDiverged: true }),
    };
  }

  /**
   * Whether this host keeps a session with the peer, which it does if either is a voter. Only such peers are listed:
   * without a session, this host could neither tell a faulty host from a clone of a running one, nor see it recover.
   */
  #connectsTo(peer: ReplicaId): boolean {
    const { trust, id } = this.#replica;
    return trust.countsAsVoter(id) || trust.countsAsVoter(peer);
  }

  #note(peer: ReplicaId, fault: Fault | null): void {
    if (!this.#connectsTo(peer)) return;
    for (const id of this.#faults.keys())
      if (memberByReplica(this.#replica.state, id) === undefined) this.#faults.delete(id);
    const isNew = JSON.stringify(this.#faults.get(peer)) !== JSON.stringify(fault);
    this.#faults.set(peer, fault);
    if (isNew) this.onChange();
  }

  async #isRunning(peer: ReplicaId): Promise<boolean> {
    const replica = this.#replica;
    if (!replica.reachesAgent(peer)) return false;
    return (await replica.ask(peer, { method: 'probe' }, deadline(RESPONSE_MS))) !== undefined;
  }
}

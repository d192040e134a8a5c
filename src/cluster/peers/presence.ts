/**
 * The `presence` request, by which a host that finds itself at a new address asks whether its key is still in use
 * elsewhere. If so, the sender is a clone (src/agent/membership/copy-check.ts). The request is signed, and sent over an
 * anonymous connection, because a member's session would replace the session of the original.
 */

import { randomUUID } from 'node:crypto';
import {
  type Caller,
  connectAnonymous,
  type Endpoint,
  type ReplicaId,
  TransportError,
} from '../../../raft/index.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { deadline } from '../../lib/async/deadline.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { pingOnce } from '../../linux/icmp/ping.ts';
import { keyOf } from '../certificates/credentials.ts';
import type { Identity } from '../certificates/identity.ts';
import { proveIdentity, provesIdentity } from '../rpc/join-proofs.ts';
import { type AnswerOf, encodeRpc, parseRpcAnswer, type RequestOf, type RpcClient } from '../rpc/rpc.ts';
import { type Member, nodeIdOf } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import type { ClusterState } from '../state/state.ts';
import { probeSubnet } from './subnet-probe.ts';

/** How long the original has to respond. Every host that has really moved waits this long. */
const RESPONSE_MS = 500;
/** How long `status` shows that a copy was started. */
const SHOWN_MS = 3_600_000;

export type Presence = AnswerOf<'presence'>['found'];

/** Whether the host at `endpoint` has found another machine that uses the sender's key (the original). */
export interface PresenceReport {
  readonly nodeId: NodeId;
  readonly endpoint: Endpoint;
  readonly found: Presence;
}

export interface PresenceQuery {
  readonly identity: Identity;
  readonly pingsSubnet: boolean;
  /** True for the hosts whose responses count. */
  readonly isKnown: (nodeId: NodeId) => boolean;
}

/** Sends the request. Resolves with null if no known host responds at the endpoint. */
export async function askPresence(
  endpoint: Endpoint,
  { identity, pingsSubnet, isKnown }: PresenceQuery,
  signal: AbortSignal,
): Promise<PresenceReport | null> {
  let nodeId = identity.nodeId;
  try {
    using session = await connectAnonymous(endpoint, {
      verify: (leaf) => {
        nodeId = nodeIdOf(keyOf(leaf));
        return nodeId === identity.nodeId || isKnown(nodeId);
      },
      signal,
    });
    const requestId = randomUUID();
    const signed = { requestId, ...proveIdentity('presence', identity, requestId, session) };
    const request = encodeRpc({ method: 'presence', ...signed, pingsSubnet });
    const response = parseRpcAnswer(await session.request(request, { signal }));
    if (response?.kind === 'presence') return { nodeId, endpoint, found: response.found };
    // An agent that refuses the request but has this host's key can only be the original.
    return { nodeId, endpoint, found: nodeId === identity.nodeId ? 'agent' : 'nothing' };
  } catch (error) {
    if (error instanceof TransportError) return null;
    throw error;
  }
}

/** The part of the replica that is needed to respond. */
interface Responder extends RpcClient {
  readonly identity: Identity;
  readonly state: ClusterState | null;
  readonly sessions: { readonly isHeld: boolean };
  reachesAgent(replica: ReplicaId): boolean;
}

interface Copy {
  readonly address: string;
  /** True if the original host had the same address as the copy, as it has behind one NAT router. */
  readonly isShared: boolean;
  /**
   * The cluster's next replica id when the copy was seen. A member with this id or a higher one has joined
   * since.
   */
  readonly nextReplicaId: number;
  readonly atMs: number;
}

/** Responds to `presence` requests, and remembers the copies that they have revealed. */
export class PresenceServer {
  readonly #replica: Responder;
  readonly #ping: typeof pingOnce;
  readonly #log: Log;
  /** The last detected copy of each member. */
  readonly #copies = new Map<NodeId, Copy>();

  constructor(replica: Responder, ping: typeof pingOnce, log: Log) {
    this.#replica = replica;
    this.#ping = ping;
    this.#log = log;
  }

  /**
   * A warning for each recently detected copy. A warning is left out if a member is at the copy's address now, because
   * following its advice would purge that member.
   */
  get problems(): readonly Problem[] {
    return [...this.#copies].flatMap(([nodeId, { address, isShared, nextReplicaId, atMs }]) => {
      const member = this.#replica.state?.members.get(nodeId);
      // Behind NAT, the original and its neighbours have this address too. So count only a member that has joined
      // since, or the copied member itself if it has moved to this address.
      const mayBeThatMachine = (one: Member): boolean =>
        one.address === address && (one.replicaId >= nextReplicaId || (one === member && !isShared));
      const isTaken = [...(this.#replica.state?.members.values() ?? [])].some(mayBeThatMachine);
      const isCurrent = performance.now() - atMs < SHOWN_MS && !isTaken;
      return member !== undefined && isCurrent ? [copyRefused(member, address)] : [];
    });
  }

  async respond(request: RequestOf<'presence'>, caller: Caller): Promise<AnswerOf<'presence'>> {
    const nodeId = nodeIdOf(request.publicKey);
    const found = provesIdentity(request, caller) ? await this.#find(nodeId, request.pingsSubnet) : 'nothing';
    if (found !== 'nothing') this.#record(nodeId, caller.remoteAddress);
    return { kind: 'presence', found };
  }

  async #find(nodeId: NodeId, pingsSubnet: boolean): Promise<Presence> {
    const replica = this.#replica;
    // The sender has this host's own key, so this host is the original. That does not hold if this host is also checking
    // a new address: the request may be its own, returned through NAT, or both machines may be clones.
    if (nodeId === replica.identity.nodeId) return replica.sessions.isHeld ? 'nothing' : 'agent';
    const { state } = replica;
    const member = state?.members.get(nodeId);
    if (state === null || member === undefined) return 'nothing';
    // The sender has closed its own sessions, so a session that still works leads to another machine.
    const [response, probe] = await Promise.all([
      replica.reachesAgent(member.replicaId)
        ? replica.ask(member.replicaId, { method: 'probe' }, deadline(RESPONSE_MS))
        : undefined,
      pingsSubnet && probeSubnet(this.#ping, state, replica.identity.nodeId, nodeId),
    ]);
    if (response !== undefined) return 'agent';
    return probe === 'replied' ? 'subnet' : 'nothing';
  }

  #record(nodeId: NodeId, address: string): void {
    const member = this.#replica.state?.members.get(nodeId);
    const isShared = member?.address === address;
    // Record no copy at the member's own address unless it is behind NAT, since only NAT lets two machines share an
    // address. Without NAT, the member sent this request itself just before it regained its address, and the agent that
    // was found is the member's own new session.
    if (isShared && !member.behindNat && member.localAddress === undefined) return;
    const isNew = this.#copies.get(nodeId)?.address !== address;
    const nextReplicaId = this.#replica.state?.nextReplicaId ?? 0;
    this.#copies.set(nodeId, { address, isShared, nextReplicaId, atMs: performance.now() });
    if (isNew && member !== undefined) this.#log.warn('copy-refused', copyRefused(member, address).text);
  }
}

function copyRefused({ name }: Member, address: string): Problem {
  return problem('copy-refused', { name, address });
}

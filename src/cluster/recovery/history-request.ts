/**
 * Sends the `history` request, and identifies the sender of a received one. A host with a different history may refuse
 * this host's session, for example after assigning this host's replica id to a third host. The request is then signed,
 * and sent over a separate connection.
 */
import { randomUUID, X509Certificate } from 'node:crypto';
import {
  type Caller,
  connectAnonymous,
  type Endpoint,
  type ReplicaId,
  TransportError,
} from '../../../raft/index.ts';
import { keyOf, type ShownCertificates } from '../certificates/credentials.ts';
import type { Identity } from '../certificates/identity.ts';
import { endpointsFrom } from '../peers/member-endpoints.ts';
import type { Replica } from '../replica/replica.ts';
import type { HistoryQuery } from '../rpc/history-protocol.ts';
import { proveIdentity, provesIdentity } from '../rpc/join-proofs.ts';
import {
  type AnswerOf,
  encodeRpc,
  isAnswer,
  parseRpcAnswer,
  type RequestOf,
  type RpcAnswer,
} from '../rpc/rpc.ts';
import { type Member, nodeIdOf } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import { memberByReplica } from '../state/state.ts';

/**
 * Sends the `history` request to a member. Resolves with undefined if the member is unreachable or refuses.
 */
export async function requestHistory(
  replica: Replica,
  member: Member,
  query: HistoryQuery,
  signal: AbortSignal,
): Promise<AnswerOf<'history'> | undefined> {
  const requests = replica.reachesAgent(member.replicaId)
    ? [replica.ask(member.replicaId, { method: 'history', ...query }, signal)]
    : endpointsFrom(memberByReplica(replica.state, replica.id), member).map((endpoint) => {
        const signer = { identity: replica.identity, certificates: replica.credentials.shown };
        return requestSigned(signer, member.nodeId, endpoint, query, signal);
      });
  return (await Promise.all(requests)).find((response) => isAnswer(response, 'history'));
}

export interface Signer {
  readonly identity: Identity;
  readonly certificates: ShownCertificates;
}

/**
 * Sends a signed `history` request over a connection of its own, which needs no running replica. Resolves
 * with undefined unless the host with the id `nodeId` responds at the endpoint.
 */
export async function requestSigned(
  { identity, certificates }: Signer,
  nodeId: string,
  endpoint: Endpoint,
  query: HistoryQuery,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  try {
    const verify = (leaf: X509Certificate): boolean => nodeIdOf(keyOf(leaf)) === nodeId;
    using session = await connectAnonymous(endpoint, { verify, signal });

    const requestId = randomUUID();
    const proof = proveIdentity('history', identity, requestId, session);
    const { nodeCert, caCert } = certificates;
    const signed = { requestId, ...proof, nodeCert, caCert };
    const request = encodeRpc({ method: 'history', ...query, signed });
    return parseRpcAnswer(await session.request(request, { signal }));
  } catch (error) {
    if (error instanceof TransportError) return undefined;
    throw error;
  }
}

export interface HistorySender {
  readonly nodeId: NodeId;
  readonly replicaId: ReplicaId;
}

/**
 * The sender of a `history` request; null unless it has proved that it was admitted to this epoch of the
 * cluster.
 */
export function identifySender(
  replica: Replica,
  caller: Caller,
  { signed }: RequestOf<'history'>,
): HistorySender | null {
  if (caller.replica !== null && caller.certificate !== null)
    return { nodeId: nodeIdOf(keyOf(caller.certificate)), replicaId: caller.replica };

  if (signed === undefined || !provesIdentity({ method: 'history', ...signed }, caller)) return null;
  try {
    const certificate = new X509Certificate(signed.nodeCert);
    if (keyOf(certificate) !== signed.publicKey) return null;
    const replicaId = replica.credentials.admittedAs(certificate, signed.caCert, replica.state);
    return replicaId === null ? null : { nodeId: nodeIdOf(signed.publicKey), replicaId };
  } catch {
    return null; // not a certificate
  }
}

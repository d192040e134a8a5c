/**
 * Routes a query to another member's agent. Learners have no session with each other, and a host behind NAT cannot be
 * dialled, but every member connects to the voters. So a voter forwards the query where there is no session.
 */

import type { ReplicaId } from '../../../../raft/index.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { notResponding } from '../../../cluster/rpc/forwarding.ts';
import { HOST_QUERIES, type HostQuery, type QueryOf } from '../../../cluster/rpc/queries/registry.ts';
import type { RpcAnswer } from '../../../cluster/rpc/rpc.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { TsflannelError } from '../../../lib/errors.ts';

type AskingReplica = Pick<Replica, 'id' | 'raft' | 'reachesAgent' | 'ask'>;

/**
 * Sends a query to `target`, which must be another member. Resolves with the response; undefined if it is not
 * responding. The error `not-understood` means that the target, or every voter that could forward the query, runs an
 * older version.
 */
export async function askMember(
  replica: AskingReplica,
  target: ReplicaId,
  query: HostQuery,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  const wasConnected = replica.reachesAgent(target);
  const response = await askOverOpenSessions(replica, target, query, signal);
  if (wasConnected || (response !== undefined && errorOf(response) !== 'not-understood')) return response;
  // Try the target directly, as a session with it may be about to open. Between two learners this fails at once.
  return (await replica.ask(target, query, signal)) ?? (isPeer(replica, target) ? undefined : response);
}

/** Like `askMember`, but does not wait for a session to open, so a host that is down causes no delay. */
export async function askOverOpenSessions(
  replica: AskingReplica,
  target: ReplicaId,
  query: HostQuery,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  if (replica.reachesAgent(target)) return await replica.ask(target, query, signal);
  let outdated: RpcAnswer | undefined;
  for (const voter of connectedVoters(replica)) {
    const response = await askThrough(replica, voter, target, query, signal);
    if (errorOf(response) === 'not-understood') outdated = response;
    else if (response !== undefined && !NOT_FORWARDED.includes(errorOf(response))) return response;
  }
  return outdated;
}

/** The errors of a voter that has not reached the target. An older voter sends `not-concerned` for a `host-view`. */
const NOT_FORWARDED: readonly (string | null)[] = ['no-answer', 'not-concerned'];

async function askThrough(
  replica: AskingReplica,
  voter: ReplicaId,
  to: ReplicaId,
  query: HostQuery,
  signal: AbortSignal,
): Promise<RpcAnswer | undefined> {
  const response = await replica.ask(voter, { method: 'forward', to, query }, signal);
  // An older voter (below feature level 7) does not know `forward`, but forwards these two queries by the target that
  // they name.
  const namesTarget = query.method === 'status' || query.method === 'host-view';
  return errorOf(response) === 'not-understood' && namesTarget
    ? await replica.ask(voter, query, signal)
    : response;
}

/** The other voters that this host is connected to. The leader is first, because it is the one known to be alive. */
function connectedVoters(replica: AskingReplica): readonly ReplicaId[] {
  const { configuration, leader } = replica.raft;
  return configuration.voters
    .filter((voter) => replica.reachesAgent(voter))
    .toSorted((a, b) => Number(b === leader) - Number(a === leader));
}

function errorOf(response: RpcAnswer | undefined): string | null {
  return response?.kind === 'refused' ? response.refusal.code : null;
}

/** True if this host keeps a session with `target`, which it does unless both are learners. */
function isPeer({ id, raft }: AskingReplica, target: ReplicaId): boolean {
  return raft.configuration.voters.some((voter) => voter === id || voter === target);
}

/**
 * The member that can tell whether `target` is connected: `target` itself if this host keeps a session with it, or else
 * the leader; null while there is no leader.
 */
export function firstHop(replica: AskingReplica, target: ReplicaId): ReplicaId | null {
  return isPeer(replica, target) ? target : replica.raft.leader;
}

/**
 * True if this host may forward a query to `target`: it is a voter, and `target` a learner. Only for older senders
 * (below feature level 7), which do not use `forward`.
 */
export function mayPassOn({ id, raft }: AskingReplica, target: ReplicaId): boolean {
  return raft.configuration.voters.includes(id) && raft.configuration.learners.includes(target);
}

/** Passes a query on to a learner. Throws TsflannelError with the learner's error, or if no response comes in time. */
export async function passOn(
  replica: AskingReplica,
  learner: ReplicaId,
  query: QueryOf<'status' | 'host-view'>,
): Promise<object> {
  const response = await replica.ask(learner, query, deadline(HOST_QUERIES[query.method].timeoutMs));
  if (response?.kind === 'host-view') return response.view;
  throw new TsflannelError(response?.kind === 'refused' ? response.refusal : notResponding());
}

/** Queries the agents of other members, and says why one gave no response. See cluster/rpc/queries/registry.ts. */

import type { Replica } from '../../../cluster/replica/replica.ts';
import {
  HOST_QUERIES,
  type HostQuery,
  type QueryDefinition,
  type ResponseTo,
} from '../../../cluster/rpc/queries/registry.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { mapLimited } from '../../../lib/async/map-limited.ts';
import type { UserError } from '../../../lib/errors.ts';
import { type Parser, unlessMalformed } from '../../../lib/text/strict-json.ts';
import { askMember, askOverOpenSessions } from './query-route.ts';

/**
 * Why a query got no response. `unreachable`: no valid response came in time, or the host is not a member. `old`: the
 * host, or every voter that could forward the query, does not know it. `busy`: a later attempt may succeed. `refused`:
 * any other error of the host. `voters-only`: this host is a learner, and has not sent the query.
 */
export type QueryFailure = 'unreachable' | 'old' | 'busy' | 'refused' | 'voters-only';

export type QueryResult<T> =
  | { readonly failure: null; readonly response: T }
  | { readonly failure: QueryFailure; readonly response?: undefined; readonly error?: UserError };

/** The member that sends a query. */
export interface Querier {
  readonly nodeId: NodeId;
  /** The replica that has the sessions with other members, even if a disk fault has halted it. */
  readonly connectedReplica: Replica | null;
  /** Responds to a query about this host; see responders.ts. Throws TsflannelError. */
  readonly respond: (query: HostQuery) => Promise<object>;
}

const FAILURES: ReadonlyMap<string, QueryFailure> = new Map([
  ['no-answer', 'unreachable'],
  ['not-understood', 'old'],
  ['asked-too-often', 'busy'],
  // The queried host has not yet learnt that the sender has joined, or has become a voter.
  ['not-a-member', 'busy'],
]);
/**
 * The most queries that a learner sends at once. Its queries to other learners pass through a voter, which forwards
 * only so many at a time.
 */
const FORWARDED_AT_ONCE = 48;

/** Sends a query to any host. A query to this host needs no network and no permission, and its errors are thrown. */
export async function queryHost<Q extends HostQuery>(
  cluster: Querier,
  host: NodeId,
  query: Q,
  signal?: AbortSignal,
): Promise<QueryResult<ResponseTo<Q['method']>>> {
  const definition: QueryDefinition = HOST_QUERIES[query.method];
  const parse = definition.response as Parser<ResponseTo<Q['method']>>;
  if (host === cluster.nodeId) return { failure: null, response: parse(await cluster.respond(query)) };
  if (definition.allowed === 'voter' && !isVoter(cluster)) return { failure: 'voters-only' };
  const { connectedReplica: replica } = cluster;
  const target = replica?.state?.members.get(host)?.replicaId;
  if (replica === null || target === undefined) return { failure: 'unreachable' };
  const ask = definition.needsOpenSession ? askOverOpenSessions : askMember;
  const answer = await ask(replica, target, query, deadline(definition.timeoutMs, signal));
  if (answer?.kind === 'refused')
    return { failure: FAILURES.get(answer.refusal.code) ?? 'refused', error: answer.refusal };
  const response = answer?.kind === 'host-view' ? unlessMalformed(() => parse(answer.view)) : undefined;
  return response === undefined ? { failure: 'unreachable' } : { failure: null, response };
}

/** Runs `query` for all these hosts, as many at a time as the voters allow. The results are in the order of the hosts. */
export async function queryAll<H, T>(
  cluster: Querier,
  hosts: readonly H[],
  query: (host: H) => Promise<T>,
): Promise<T[]> {
  return await mapLimited(hosts, isVoter(cluster) ? hosts.length : FORWARDED_AT_ONCE, query);
}

function isVoter({ connectedReplica: replica }: Querier): boolean {
  return replica?.isVoter() === true;
}

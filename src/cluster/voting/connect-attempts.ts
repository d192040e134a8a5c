/**
 * Finds out which members can open a connection to which. An open session proves nothing, because a host behind NAT or
 * a firewall opens all its sessions itself. So each prober makes a new connection, and checks whose key responds.
 */
import type { Endpoint, ReplicaId } from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { keyOf } from '../certificates/credentials.ts';
import { probe } from '../rpc/probe.ts';
import type { AnswerOf, RpcClient } from '../rpc/rpc.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';
import type { Attempt } from './connectivity.ts';

/** The timeout for one connection. It allows for one lost SYN. */
const CONNECT_MS = 2_000;
/** How long a prober waits for the member record of a target that has just joined. */
const RECORD_MS = 500;
const PROBER_MS: number = RECORD_MS + CONNECT_MS + 1_000;

export interface Prober extends RpcClient {
  readonly id: ReplicaId;
  readonly state: ClusterState | null;
  isConnectedAndWritable(replica: ReplicaId): boolean;
  readonly directory: { endpointsOf(replica: ReplicaId): readonly Endpoint[] };
  until<T>(find: () => T | undefined, signal: AbortSignal): Promise<T | undefined>;
}

/**
 * Has each prober connect to each target (at most CONNECT_TARGETS_MAX), and returns the results. A prober that is
 * not responding contributes no attempts.
 */
export async function attemptConnections(
  replica: Prober,
  probers: readonly ReplicaId[],
  targets: readonly ReplicaId[],
): Promise<readonly Attempt[]> {
  const reports = probers.map(async (from) => {
    const replicas = targets.filter((to) => to !== from);
    if (replicas.length === 0 || (from !== replica.id && !replica.isConnectedAndWritable(from))) return [];
    const response =
      from === replica.id
        ? await tryConnect(replica, replicas)
        : await replica.ask(from, { method: 'try-connect', replicas }, deadline(PROBER_MS));
    if (response?.kind !== 'try-connect') return [];
    return replicas.flatMap((to) => {
      const result = response.results.find((one) => one.replica === to);
      return result === undefined ? [] : [{ from, to, succeeded: result.succeeded }];
    });
  });
  return (await Promise.all(reports)).flat();
}

/** Serves a `try-connect` request. Replicas without a member record are left out. */
export async function tryConnect(
  replica: Prober,
  targets: readonly ReplicaId[],
): Promise<AnswerOf<'try-connect'>> {
  const results = targets.map(async (target) => {
    const member = await replica.until(() => memberByReplica(replica.state, target), deadline(RECORD_MS));
    if (member === undefined) return [];
    return [
      {
        replica: target,
        succeeded: await respondsAt(replica.directory.endpointsOf(target), member.publicKey),
      },
    ];
  });
  return { kind: 'try-connect', results: (await Promise.all(results)).flat() };
}

/** True as soon as the holder of the key responds at one of the endpoints. */
async function respondsAt(endpoints: readonly Endpoint[], publicKey: string): Promise<boolean> {
  const found = new AbortController();
  const signal = deadline(CONNECT_MS, found.signal);
  await Promise.all(
    endpoints.map(async (endpoint) => {
      if ((await probe(endpoint, (leaf) => keyOf(leaf) === publicKey, signal)) !== null) found.abort();
    }),
  );
  return found.signal.aborted;
}

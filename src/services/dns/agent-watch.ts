/** Finds the hosts whose agent has stopped. Their containers may have changed addresses without anybody announcing it. */

import type { Replica } from '../../cluster/replica.ts';
import { ADDRESS_LOOKUPS_MAX } from '../../cluster/rpc.ts';
import type { NodeId } from '../../cluster/state/node-id.ts';
import { deadline } from '../../lib/deadline.ts';
import { Worker } from '../../lib/worker.ts';

export type WatchingReplica = Pick<Replica, 'id' | 'state' | 'raft' | 'peers' | 'ask'>;

const LEADER_MS = 2_000;
const CHECK_MS = 5_000;
/** An agent that is back within this time was only restarted. */
const RESTART_MS = 14_000;

export class AgentWatch implements AsyncDisposable {
  /** The hosts with containers whose agent has been missing for longer than a restart takes. */
  gone: ReadonlySet<NodeId> = new Set();
  #missingSinceMs: ReadonlyMap<NodeId, number> = new Map();
  #nextCheckMs = 0;
  readonly #worker: Worker;

  constructor(
    replica: () => WatchingReplica | null,
    onChange: () => void,
    onError: (error: unknown) => void,
  ) {
    const run = async (signal: AbortSignal): Promise<void> => {
      const [current, before] = [replica(), [...this.gone].join()];
      if (current !== null && performance.now() >= this.#nextCheckMs) await this.#check(current, signal);
      if ([...this.gone].join() !== before) onChange();
    };
    this.#worker = new Worker({ intervalMs: CHECK_MS, run, onError });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#worker.close();
  }

  async #check(replica: WatchingReplica, signal: AbortSignal): Promise<void> {
    const hosts = [...(replica.state?.names.keys() ?? [])];
    const running = await agentsRunning(replica, hosts, signal);
    const nowMs = performance.now();
    const missing = hosts.filter((host) => running.get(host) === false);
    this.#missingSinceMs = new Map(missing.map((host) => [host, this.#missingSinceMs.get(host) ?? nowMs]));
    this.gone = new Set(
      missing.filter((host) => nowMs - (this.#missingSinceMs.get(host) ?? 0) >= RESTART_MS),
    );
    // Every learner asks about every other, so the leader's load stays the same only if the pause grows with the square.
    this.#nextCheckMs = nowMs + CHECK_MS * ((hosts.length / ADDRESS_LOOKUPS_MAX) ** 2 - 1);
  }
}

/**
 * Whether this host or the leader is connected to the agent of each of `hosts`. Learners have no connection to each other,
 * so without a response from the leader they get no entry for another learner.
 */
export async function agentsRunning(
  replica: WatchingReplica,
  hosts: readonly NodeId[],
  signal: AbortSignal,
): Promise<ReadonlyMap<NodeId, boolean>> {
  const running = new Map(replica.peers().map((peer) => [peer.replica, peer.connected])).set(
    replica.id,
    true,
  );
  const members = hosts.flatMap((nodeId) => replica.state?.members.get(nodeId) ?? []);
  const others = members.map(({ replicaId }) => replicaId).filter((id) => !running.get(id));
  const { leader } = replica.raft;
  const limit = deadline(LEADER_MS, signal);
  while (leader !== null && leader !== replica.id && others.length > 0) {
    const replicas = others.splice(0, ADDRESS_LOOKUPS_MAX);
    const response = await replica.ask(leader, { method: 'whereabouts', replicas }, limit);
    if (response?.kind !== 'whereabouts') break;
    for (const id of replicas)
      running.set(
        id,
        response.known.some((known) => known.replica === id),
      );
  }
  const known = members.filter(({ replicaId }) => running.has(replicaId));
  return new Map(known.map(({ nodeId, replicaId }) => [nodeId, running.get(replicaId) === true]));
}

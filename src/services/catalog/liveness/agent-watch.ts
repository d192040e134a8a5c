/**
 * Finds the hosts whose agent has stopped. Their containers may have changed addresses without anybody
 * announcing it.
 */

import type { Replica } from '../../../cluster/replica/replica.ts';
import { ADDRESS_LOOKUPS_MAX, agentsIn } from '../../../cluster/rpc/rpc.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { Worker } from '../../../lib/async/worker.ts';

export type WatchingReplica = Pick<Replica, 'id' | 'state' | 'raft' | 'peers' | 'sessions' | 'ask'>;

const LEADER_MS = 2_000;
const CHECK_MS = 5_000;
/** An agent that is back within this time was only restarted. */
export const RESTART_MS = 14_000;

/**
 * Calls `onChange` with the hosts whose agent has been missing for longer than a restart takes. Watches only the hosts
 * that have containers or are the target of a forwarded port.
 */
export function watchAgents(
  replica: () => WatchingReplica | null,
  onChange: (gone: ReadonlySet<NodeId>) => void,
  onError: (error: unknown) => void,
): Worker {
  let goneAtMs: ReadonlyMap<NodeId, number> = new Map();
  let gone: readonly NodeId[] = [];
  let nextCheckMs = 0;
  async function run(signal: AbortSignal): Promise<void> {
    const current = replica();
    const nowMs = performance.now();
    if (!current?.state || nowMs < nextCheckMs) return;
    const { names, labels, ports } = current.state;
    const hosts = [...new Set([...names.keys(), ...labels.keys(), ...ports.flatMap(({ to }) => to)])];
    // Every learner asks the leader about every other host, so the leader's load stays the same only if the pause grows
    // with the square of the number of hosts.
    nextCheckMs = nowMs + CHECK_MS * ((hosts.length / ADDRESS_LOOKUPS_MAX) ** 2 - 1);
    const running = await agentsRunning(current, hosts, signal);
    const missing = hosts.filter((host) => running.get(host) === false);
    goneAtMs = new Map(missing.map((host) => [host, goneAtMs.get(host) ?? nowMs + RESTART_MS]));
    const before = gone.join();
    gone = [...goneAtMs].flatMap(([host, atMs]) => (atMs <= nowMs ? host : []));
    if (gone.join() !== before) onChange(new Set(gone));
  }
  return new Worker({ intervalMs: CHECK_MS, run, onError });
}

/**
 * Whether this host or the leader is connected to the agent of each of `hosts`. Learners have no connection to each
 * other, so if the leader does not respond, a learner's result has no entry for other learners.
 */
export async function agentsRunning(
  replica: WatchingReplica,
  hosts: readonly NodeId[],
  signal: AbortSignal,
): Promise<ReadonlyMap<NodeId, boolean>> {
  const running = new Map(replica.peers().map((peer) => [peer.replica, peer.connected]));
  running.set(replica.id, true);
  const members = hosts.flatMap((nodeId) => replica.state?.members.get(nodeId) ?? []);
  const others = members.map(({ replicaId }) => replicaId).filter((id) => !running.get(id));
  const { leader } = replica.raft;
  const limit = deadline(LEADER_MS, signal);
  while (leader !== null && leader !== replica.id && others.length > 0) {
    const replicas = others.splice(0, ADDRESS_LOOKUPS_MAX);
    const response = await replica.ask(leader, { method: 'whereabouts', replicas }, limit);
    if (response?.kind !== 'whereabouts') break;
    const connected = new Set(agentsIn(response).map((known) => known.replica));
    for (const id of replicas) running.set(id, connected.has(id));
  }
  const known = members.filter(({ replicaId }) => running.has(replicaId));
  return new Map(known.map(({ nodeId, replicaId }) => [nodeId, running.get(replicaId) === true]));
}

/** `tsflannel names`: the containers and hosts that have DNS names. */
import type { ReplicaId } from '../../../../raft/index.ts';
import type { NameEntry } from '../../../api/answers.ts';
import type { Params } from '../../../api/protocol.ts';
import type { Replica } from '../../../cluster/replica.ts';
import { ADDRESS_LOOKUPS_MAX } from '../../../cluster/rpc.ts';
import type { NodeId } from '../../../cluster/state/node-id.ts';
import { deadline } from '../../../lib/deadline.ts';
import {
  addressesOf,
  type Directory,
  fullName,
  type Target,
} from '../../../services/dns/resolve/directory.ts';
import { targetsOfTypedName } from '../../../services/dns/resolve/network-lookup.ts';
import type { RunningAgent } from '../operation.ts';

const LEADER_MS = 2_000;

/**
 * Lists everything that has a name, or all that holds `name`, in any project and network.
 * Targets on unreachable hosts are left out, or with `withUnreachable` listed last.
 */
export async function listNames(
  { names, replica }: RunningAgent,
  { name, withUnreachable }: Params<'names'>,
  signal: AbortSignal,
): Promise<readonly NameEntry[]> {
  if (names === null) return [];
  const { directory } = names.scope;
  // A script may wait for a name to be listed, and then use it.
  await names.flush();
  const targets = name === null ? allTargets(directory) : targetsOfTypedName(directory, name);
  const unreachable = withUnreachable ? targets.filter(({ host }) => !host.isReachable) : [];
  const shown = [...targets.filter(({ host }) => host.isReachable), ...unreachable];
  const hosts = new Set(
    shown.flatMap(({ host, container }) => (host.isOwn || container === null ? [] : host.nodeId)),
  );
  const running = replica === null ? new Set() : await runningAgents(replica, [...hosts], signal);
  return shown.map((target) => {
    const { host, container } = target;
    return {
      name: fullName(target),
      names: (container ?? host).names,
      kind: container === null ? 'host' : 'container',
      nodeName: host.names[0] ?? '',
      addresses: addressesOf(target),
      project: container?.project ?? null,
      network: directory.networkOf(target),
      healthy: container?.healthy !== false,
      confirmed: container === null || host.isOwn || running.has(host.nodeId),
    };
  });
}

function allTargets({ hosts }: Directory): readonly Target[] {
  return [
    ...hosts.flatMap((host) => host.containers.map((container) => ({ host, container }))),
    ...hosts.filter(({ names }) => names.length > 0).map((host) => ({ host, container: null })),
  ];
}

/** Those of `hosts` whose agent this host or the leader is connected to. Learners have no connection to each other. */
async function runningAgents(
  replica: Replica,
  hosts: readonly NodeId[],
  signal: AbortSignal,
): Promise<ReadonlySet<NodeId>> {
  const connected = new Set<ReplicaId>(
    replica.peers().flatMap((peer) => (peer.connected ? peer.replica : [])),
  );
  const members = hosts.flatMap((nodeId) => replica.state?.members.get(nodeId) ?? []);
  const others = members.map(({ replicaId }) => replicaId).filter((id) => !connected.has(id));
  const { leader } = replica.raft;
  const limit = deadline(LEADER_MS, signal);
  for (
    let at = 0;
    leader !== null && leader !== replica.id && at < others.length;
    at += ADDRESS_LOOKUPS_MAX
  ) {
    const replicas = others.slice(at, at + ADDRESS_LOOKUPS_MAX);
    const response = await replica.ask(leader, { method: 'whereabouts', replicas }, limit);
    if (response?.kind === 'whereabouts') for (const known of response.known) connected.add(known.replica);
  }
  return new Set(members.filter(({ replicaId }) => connected.has(replicaId)).map(({ nodeId }) => nodeId));
}

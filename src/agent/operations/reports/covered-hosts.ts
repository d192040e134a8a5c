/** Looks up whether a local network of the container runtime is why some hosts are not responding. */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { coveringNetworks } from '../../../diagnose/peers/covered-hosts.ts';
import type { AgentState } from '../../../diagnose/status/agent-state.ts';
import { KernelError } from '../../../linux/kernel.ts';
import type { AgentParts } from '../../extras/agent-parts.ts';

/** One problem for each local network that covers the address of a host. `unreachable` has the ids of the hosts to check. */
export async function coveredHostProblems(
  { network, extras: { engine } }: AgentParts,
  unreachable: ReadonlySet<string>,
): Promise<readonly Problem[]> {
  const { dataPlane, kernel, watcher, nameOf } = network;
  const leases = dataPlane.snapshot?.peers.filter(({ nodeId }) => unreachable.has(nodeId)) ?? [];
  const peers = leases.flatMap(({ nodeId, attributes: { publicIp, publicIpv6 } }) =>
    [publicIp, publicIpv6].flatMap((ip) => (ip === null ? [] : { name: nameOf(nodeId), ip })),
  );
  if (peers.length === 0) return [];

  const routes = await kernel.match(peers.map(({ ip }) => ip)).catch((error: unknown) => {
    if (error instanceof KernelError) return [];
    throw error;
  });
  const routed = peers
    .map((peer, place) => ({ ...peer, link: routes[place]?.via === null ? routes[place].iface : null }))
    .filter(({ link }) => link !== dataPlane.host?.iface);

  return coveringNetworks(routed, watcher.interfaces, engine.state?.networks ?? []).map((covering) =>
    problem('docker-network-covers-host', covering, engine.runtime),
  );
}

/** The ids of the hosts in service whose agent or subnet is not responding. */
export function unreachableHosts({ peers, raft }: AgentState): ReadonlySet<string> {
  const missingVoters = new Set(raft?.missingVoters.map(({ id }) => id));
  const unreachable = peers
    .filter(({ drained, gone, removed }) => !drained && !gone && !removed)
    .filter(({ id, fault, isLearnerMissing }) => fault !== null || isLearnerMissing || missingVoters.has(id));
  return new Set(unreachable.map(({ id }) => id));
}

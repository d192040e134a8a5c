/**
 * A host that was away for so long that its subnet was given to another one, and whose containers are still on it: it
 * must not take another lease, because its bridge would go on answering for a subnet that is somebody else's. Pure.
 */
import { EXIT, type Refusal, refuse } from '../errors.ts';
import type { Cidr } from '../net/cidr.ts';
import { type LeaseAttributes, type NodeId, subnetsOf } from './lease.ts';
import { leftAt } from './lease-commands.ts';
import type { ClusterState } from './state.ts';

export const DISPLACED = 'displaced';

/**
 * The refusal for a host without a lease whose bridge stands on a subnet that another host holds now; null without such a
 * bridge. A lease that is kept for the address of this host does not count: the host gets that lease as soon as it asks.
 */
export function displacement(
  state: ClusterState,
  nodeId: NodeId,
  attributes: LeaseAttributes,
  bridgesOn: (subnets: readonly Cidr[]) => readonly string[],
): Refusal | null {
  const kept = leftAt(state, attributes);
  for (const lease of state.leases.values()) {
    if (lease.nodeId === nodeId || kept.includes(lease)) continue;
    const [bridge] = bridgesOn(subnetsOf(lease));
    if (bridge === undefined) continue;
    const holder = state.members.get(lease.nodeId)?.name ?? lease.nodeId;
    return refuse(
      DISPLACED,
      EXIT.conflict,
      `${bridge} of this host stands on ${subnetsOf(lease).join(' and ')}, which was given to ${holder} while this host was away.`,
      REMEDY[bridge] ??
        `Stop what uses ${bridge} and delete it ("ip link delete ${bridge}"); the agent then takes another subnet.`,
    );
  }
  return null;
}

const REMEDY: Readonly<Record<string, string>> = {
  docker0:
    'Run "systemctl stop docker docker.socket" and "ip link delete docker0"; the agent then takes another subnet, and Docker can be started again.',
  tsfl0:
    'Stop the containers on it and run "docker network rm tsflannel"; the agent then takes another subnet, and "tsflannel docker-opts --apply" makes the network again.',
};

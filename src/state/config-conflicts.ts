/** Finds what a new network configuration would take from the hosts themselves: their addresses, or their port. Pure. */
import { type NetworkConfig, subnetRange } from '../config/network-config.ts';
import { EXIT, type Refusal, refuse } from '../errors.ts';
import { cidrContains } from '../net/cidr.ts';
import { FAMILIES, type Ip } from '../net/ip.ts';
import { subnetsOf } from './lease.ts';
import type { ClusterState } from './state.ts';

/**
 * The refusal for a configuration that would cut hosts off; else null. No rollback could follow it, because the agents would
 * not reach each other. `local` are the addresses of this host; of the others only the announced ones are known.
 */
export function configConflict(
  state: ClusterState,
  config: NetworkConfig,
  local: readonly Ip[],
): Refusal | null {
  return addressConflict(state, config, local) ?? portConflict(state, config);
}

function addressConflict(state: ClusterState, config: NetworkConfig, local: readonly Ip[]): Refusal | null {
  const leases = [...state.leases.values()];
  const leased = [...leases.flatMap(subnetsOf), ...state.released.keys()];
  const addresses = [
    ...leases.flatMap(({ nodeId, attributes: { publicIp, publicIpv6, interfaceIp } }) => {
      const member = state.members.get(nodeId);
      return [member?.address, publicIp, publicIpv6, interfaceIp].map((ip) => ({
        ip,
        host: member?.name ?? nodeId,
      }));
    }),
    // Bridges and tunnels have addresses of the leases, also for a moment after a lease was given back.
    ...local
      .filter((ip) => !leased.some((subnet) => cidrContains(subnet, ip)))
      .map((ip) => ({ ip, host: 'this host' })),
  ];
  for (const family of FAMILIES) {
    const network = subnetRange(config, family)?.network;
    if (network === undefined || network === subnetRange(state.config, family)?.network) continue;
    const covered = addresses.find(({ ip }) => ip != null && cidrContains(network, ip));
    if (covered === undefined) continue;
    return refuse(
      'network-in-use',
      EXIT.conflict,
      `The container network ${network} contains ${covered.ip}, an address of ${covered.host}, which would be cut off.`,
      'Choose a network that no host has an address in.',
    );
  }
  return null;
}

function portConflict({ members }: ClusterState, { Backend: backend }: NetworkConfig): Refusal | null {
  const member = [...members.values()].find(({ port }) => 'Port' in backend && port === backend.Port);
  if (member === undefined) return null;
  return refuse(
    'port-unavailable',
    EXIT.conflict,
    `UDP port ${member.port} is that of the agent on ${member.name}, so vxlan cannot have it.`,
    'Choose another "Port".',
  );
}

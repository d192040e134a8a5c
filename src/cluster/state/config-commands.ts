/**
 * Applies the commands that change the network configuration and the feature level, and finds out beforehand what a new
 * configuration would break. Pure.
 */

import { type NetworkConfig, subnetRange } from '../../config/network-config.ts';
import { EXIT, shortList, type UserError, userError } from '../../lib/errors.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { FAMILIES, type Ip } from '../../lib/net/ip.ts';
import { canonicalJson } from '../../lib/text/strict-json.ts';
import type { CommandOf } from './command.ts';
import { type Lease, leaseFits, subnetsOf } from './leases/lease.ts';
import { overlapWithNetworks } from './networks/network-commands.ts';
import { conflictWithPorts } from './ports/port-commands.ts';
import type { ClusterState, Outcome } from './state.ts';

/** Sets the network configuration without changing any lease. A host whose lease no longer fits acquires a new one. */
export function setConfig(state: ClusterState, command: CommandOf<'set-config'>): Outcome {
  const { config, expectedRevision, moveLeases } = command;
  if (canonicalJson(config) === canonicalJson(state.config))
    return { state, result: { kind: 'config-set', revision: state.configRevision } };
  if (expectedRevision !== state.configRevision) return configChanged(state, expectedRevision);
  const overlap = overlapWithNetworks(state, config) ?? conflictWithPorts(state, config);
  if (overlap !== null) return overlap;
  const moving = movedBy(config, state);
  if (moving.length > 0 && !moveLeases) return movesLeases(state, moving);
  const next = { ...state, config, configRevision: state.configRevision + 1 };
  return { state: next, result: { kind: 'config-set', revision: next.configRevision } };
}

/** Raises the feature level, which never falls. Repeating the command is no error. */
export function raiseLevel(state: ClusterState, command: CommandOf<'raise-level'>): Outcome {
  const featureLevel = Math.max(state.featureLevel, command.featureLevel);
  return { state: { ...state, featureLevel }, result: { kind: 'level-raised', featureLevel } };
}

/** The refusal (exit 9) that names the hosts whose subnets would move. */
export function movesLeases({ members }: ClusterState, moving: readonly Lease[]): UserError {
  const names = moving.map((lease) => members.get(lease.nodeId)?.name ?? lease.nodeId).sort();
  const shown = shortList(names);
  return userError(
    'config-moves-leases',
    EXIT.unsafe,
    `The new configuration would move the subnets of ${names.length === 1 ? '1 host' : `${names.length} hosts`}: ${shown}.`,
    'Repeat the command with --yes to move them.',
  );
}

/**
 * The leases of members that do not fit `config`, so that their hosts would get other subnets. Draining leases are left
 * out, because their hosts have moved already.
 */
export function movedBy(config: NetworkConfig, state: ClusterState): readonly Lease[] {
  return [...state.leases.values()].filter(
    (lease) => lease.state !== 'draining' && state.members.has(lease.nodeId) && !leaseFits(config, lease),
  );
}

/**
 * The refusal for a configuration whose container network covers a host's address, or whose vxlan port is an agent's
 * port; else null. The agents could not reach each other after such a change, so no rollback would be possible. `local`
 * lists all addresses of this host; for other hosts only the announced addresses are known.
 */
export function configConflict(
  state: ClusterState,
  config: NetworkConfig,
  local: readonly Ip[],
): UserError | null {
  return addressConflict(state, config, local) ?? portConflict(state, config);
}

function addressConflict(state: ClusterState, config: NetworkConfig, local: readonly Ip[]): UserError | null {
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
    // Skip the addresses of bridges and tunnels, which lie in a leased or recently released subnet.
    ...local
      .filter((ip) => !leased.some((subnet) => cidrContains(subnet, ip)))
      .map((ip) => ({ ip, host: 'this host' })),
  ];
  for (const family of FAMILIES) {
    const network = subnetRange(config, family)?.network;
    if (network === undefined || network === subnetRange(state.config, family)?.network) continue;
    const covered = addresses.find(({ ip }) => ip != null && cidrContains(network, ip));
    if (covered === undefined) continue;
    return userError(
      'network-in-use',
      EXIT.conflict,
      `The container network ${network} contains ${covered.ip}, an address of ` +
        `${covered.host}, which would become unreachable.`,
      'Choose a network that contains no host address.',
    );
  }
  return null;
}

function portConflict({ members }: ClusterState, { Backend: backend }: NetworkConfig): UserError | null {
  const member = members.values().find(({ port }) => 'Port' in backend && port === backend.Port);
  if (member === undefined) return null;
  return userError(
    'port-unavailable',
    EXIT.conflict,
    `VXLAN cannot use UDP port ${member.port} because the agent on ${member.name} uses it.`,
    'Choose another "Port".',
  );
}

/** The error for a change that is based on an earlier revision. */
export function configChanged(state: ClusterState, expectedRevision: number): UserError {
  return userError(
    'config-changed',
    EXIT.conflict,
    'The configuration was changed concurrently: it is at revision ' +
      `${state.configRevision}, not ${expectedRevision}.`,
    'Review it with "tsflannel config get", then repeat the change.',
  );
}

/** Decides whether `down` leaves the departure filter, installs or removes it with its drop-in, and tells the user. */
import { existsSync } from 'node:fs';
import { type LeaseSnapshot, ownSubnets, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { type NetworkConfig, networksOf } from '../../../config/network-config.ts';
import type { HostFirewall } from '../../../dataplane/firewall/host-firewall.ts';
import type { HostInterfaces } from '../../../dataplane/firewall/inspection/routing-zones.ts';
import { departureTables, withSubnetBridges } from '../../../dataplane/firewall/rules/departure-filter.ts';
import { guessLocalBridges } from '../../../dataplane/firewall/rules/main/local-bridges.ts';
import { TRAFFIC_TABLE } from '../../../dataplane/firewall/rules/traffic-table.ts';
import type { BootFilters } from '../../../dataplane/firewall/standby/boot-filters.ts';
import { messageOf } from '../../../lib/errors.ts';
import type { EngineSocket } from '../../../runtime/engine/engine-socket.ts';
import { removalCommands } from './removal-steps.ts';

interface StoppingHost {
  /** The last leases of a host that stays a member; undefined for any other. */
  readonly leases: LeaseSnapshot<NetworkConfig> | undefined;
  readonly interfaces: HostInterfaces;
  readonly socket: EngineSocket;
  readonly bootFilters: BootFilters | null;
}

/**
 * Installs the filter on a member, before its routes are removed. On any other host it removes the drop-in. Returns the
 * texts for the user. A failure is only reported, because `down` may be the way to reach this host again.
 */
export async function keepDepartureFilter(
  firewall: HostFirewall,
  { leases, interfaces, socket, bootFilters }: StoppingHost,
): Promise<readonly string[]> {
  // With the backend alloc, the routes are another program's.
  const networks = leases && leases.config.Backend.Type !== 'alloc' ? networksOf(leases.config) : [];
  const [network, ...others] = networks;
  if (leases === undefined || network === undefined) {
    await bootFilters?.sync('departure', null);
    return [];
  }
  const mayHaveContainers = existsSync(socket.path) || interfaces.links.some(({ kind }) => kind === 'bridge');
  if (!mayHaveContainers) return [];

  const own = ownSubnets(leases);
  const departures = {
    ranges: [network, ...others, ...own, ...leases.peers.flatMap(subnetsOf)],
    bridges: withSubnetBridges(guessLocalBridges(interfaces.links), interfaces, own),
  } as const;
  const packets = `containers' packets for ${networks.join(' and ')}`;
  try {
    await firewall.filterDepartures(departures);
    if (!bootFilters?.exists('departure')) await bootFilters?.sync('departure', departures);
  } catch (error) {
    return [`Cannot keep ${packets} off the default route, so stop the containers: ${messageOf(error)}`];
  }
  const tables = departureTables(departures).map(({ family }) => `${family} ${TRAFFIC_TABLE}`);
  return [
    `Kept the nftables table ${TRAFFIC_TABLE}, which keeps ${packets} off the default route until the agent starts. ` +
      `If containers must reach other machines in that range, run ${removalCommands(tables, bootFilters, ['departure'])}.`,
  ];
}

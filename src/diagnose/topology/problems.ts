/** The warnings of `status` about containers of this host that are on several networks. Pure. */

import { isWayOut } from '../../api/bypasses.ts';
import type { Bypass } from '../../api/networks.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { ALLOW_FROM_LABEL } from '../../config/domain.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { CatalogHost } from '../../services/catalog/catalog.ts';
import type { NetworkWithSlice } from '../../services/catalog/container-networks.ts';
import { bypassesOf } from './bypasses.ts';
import { nameClashes } from './name-clashes.ts';
import { unlistedProblems } from './projects.ts';
import type { Topology } from './topology.ts';

export function topologyProblems(
  topology: Topology,
  networks: readonly NetworkWithSlice[],
  hosts: readonly CatalogHost[],
): readonly Problem[] {
  const bypasses = networks.flatMap((network) =>
    bypassesOf(topology, network).filter((bypass) => network.egress === 'internet' || !isWayOut(bypass)),
  );
  return [
    ...unlistedProblems(topology, networks, hosts),
    ...egressProblems(bypasses),
    ...labelProblems(topology, bypasses),
    ...clashProblems(topology, networks, hosts),
  ];
}

function egressProblems(bypasses: readonly Bypass[]): readonly Problem[] {
  return (['lan', 'host'] as const).flatMap((reach) => {
    const ways = bypasses.filter(({ kind }) => kind === reach);
    const containers = [
      ...new Set(ways.map(({ container, network }) => `${container} (through ${network})`)),
    ];
    return containers.length === 0 ? [] : problem('egress-bypassed', { reach, containers });
  });
}

/**
 * The warning about `allow-from` labels that containers on the same local network can bypass. Bypasses on the
 * cluster's networks are reported by the policy feature instead.
 */
function labelProblems({ endpoints }: Topology, bypasses: readonly Bypass[]): readonly Problem[] {
  const ways = bypasses.filter(({ kind }) => kind === 'network');
  const open = new Set(ways.map(({ container, network }) => `${container} ${network}`));
  const containers = endpoints
    .filter(({ kind, container }) => kind === 'local' && ALLOW_FROM_LABEL in container.labels)
    .filter(({ container, network }) => open.has(`${container.name} ${network.name}`))
    .map(({ container, network }) => `${container.name} (on ${network.name})`);
  if (containers.length === 0) return [];
  return [problem('allow-from-bypassed', { cause: 'local-network', network: '', containers })];
}

function clashProblems(
  topology: Topology,
  networks: readonly NetworkWithSlice[],
  hosts: readonly CatalogHost[],
): readonly Problem[] {
  const clashes = networks.flatMap((network) =>
    nameClashes(topology, network, hosts).map((clash) => ({ ...clash, network: network.name })),
  );
  return [...groupBy(clashes, ({ forbidden }) => forbidden)].map(([forbidden, same]) =>
    problem(forbidden ? 'name-leads-to-forbidden' : 'name-shadowed', { ...same[0], count: same.length }),
  );
}

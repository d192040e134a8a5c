/**
 * The filters that stand in for the agent after `down`, and at a boot before it. Each has the name of one of the agent's
 * tables, so an agent of any version replaces it. Each has its own drop-in, so that a kernel which refuses one still
 * gets the others. Earlier releases and deploy/debian/postrm know these names. Pure.
 */

import { cidrFamily } from '../../../lib/net/cidr.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import type { Table } from '../../../linux/firewall/nft/nft-description.ts';
import type { RulesetDropIn } from '../../../runtime/startup/ruleset-drop-in.ts';
import type { VxlanId } from '../rules/config.ts';
import { type Departures, departureTables } from '../rules/departure-filter.ts';
import { ingressFilterTables, NFT_TABLE } from '../rules/main/ingress-filter.ts';
import { type FilteredSubnet, subnetFilterTables } from '../rules/main/subnet-filter.ts';
import { bridgeFilterTable, ISOLATION_TABLE } from '../rules/networks/bridge-filter.ts';
import { EGRESS_TABLE } from '../rules/restricted/egress.ts';
import { RESTRICTION_TABLE } from '../rules/restricted/restriction-tables.ts';
import { TRAFFIC_TABLE } from '../rules/traffic-table.ts';

/** What each filter is built from. */
export interface FilterFacts {
  /** The bridges on which Docker accepts any sender. */
  readonly ingress: readonly string[];
  readonly subnet: readonly FilteredSubnet[];
  readonly bridge: { readonly vxlan: VxlanId | null };
  /** The agent's own tables, as far as the kernel has accepted them. */
  readonly restrictions: readonly Table[];
  readonly egress: readonly Table[];
  readonly departure: Departures;
}

export type FilterName = keyof FilterFacts;

interface StandbyFilter<Facts> extends Pick<RulesetDropIn, 'table' | 'family' | 'risk'> {
  readonly file: string;
  readonly isOnlyForDocker?: true;
  /** The filters that are removed with this one. */
  readonly dependents?: readonly FilterName[];
  /** The filter's rules; none if there is nothing to protect. */
  tables(facts: Facts): readonly Table[];
  /** The opening comment of the drop-in. `cli` is the container runtime's command. */
  comment(cli: string): string;
  check?(facts: Facts): string;
  /** Set to refuse a drop-in that is too large to load: why it has grown. */
  readonly causeOfSize?: string;
}

const namedNetworksComment = (purpose: string) => (cli: string) =>
  `# Created by tsflannel: ${purpose} while no agent runs.
# To remove it: "${cli} network rm" for each of them, then "tsflannel leave" or delete this file.`;

export const STANDBY_FILTERS: { readonly [Name in FilterName]: StandbyFilter<FilterFacts[Name]> } = {
  ingress: {
    file: 'tsflannel-guard.conf',
    table: NFT_TABLE,
    isOnlyForDocker: true,
    tables: (openBridges) => FAMILIES.flatMap((family) => ingressFilterTables(family, openBridges)),
    comment: () =>
      `# Created by tsflannel: blocks external hosts from the Docker network "tsflannel" while no agent runs, because Docker
# accepts any sender there. To remove it: "docker network rm tsflannel", then "tsflannel down" or delete this file.`,
  },
  subnet: {
    // This name must sort before that of the ingress filter, which creates the table in both families.
    file: 'tsflannel-filter6.conf',
    table: NFT_TABLE,
    family: 'ip6',
    isOnlyForDocker: true,
    tables: subnetFilterTables,
    comment: () =>
      `# Created by tsflannel: blocks external hosts from the containers' IPv6 subnet while no agent runs, because Docker
# has no IPv6 firewall rules. Delete this file once no Docker network has that subnet.`,
  },
  bridge: {
    file: 'tsflannel-networks.conf',
    table: ISOLATION_TABLE,
    dependents: ['restrictions', 'egress'],
    tables: ({ vxlan }) => [bridgeFilterTable(vxlan)],
    comment: namedNetworksComment('keeps the networks of "tsflannel network create" closed'),
  },
  restrictions: {
    file: 'tsflannel-restricted.conf',
    table: RESTRICTION_TABLE,
    tables: (tables) => tables,
    comment: namedNetworksComment('keeps restricted networks restricted'),
  },
  egress: {
    file: 'tsflannel-egress.conf',
    table: EGRESS_TABLE,
    tables: (tables) => tables,
    comment: namedNetworksComment('keeps restricted networks restricted'),
    causeOfSize: 'listed projects have too many networks',
  },
  departure: {
    file: 'tsflannel-traffic.conf',
    table: TRAFFIC_TABLE,
    tables: departureTables,
    comment: () =>
      `# Created by tsflannel: keeps containers' packets for other hosts off the default route until the agent has started.
# "tsflannel leave" and "tsflannel down --purge" remove this file.`,
    // The filter is needed while the kernel has no route for the container network.
    check: ({ ranges: [network] }) =>
      `route=$(ip -${cidrFamily(network)} route show exact ${network}) || exit 1; [ -z "$route" ] || exit 0`,
    risk: 'packets for remote containers may follow the default route',
  },
};

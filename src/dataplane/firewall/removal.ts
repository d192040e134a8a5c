/**
 * Removes the firewall rules and restores the sysctls, for `down` and `leave`, and for an address family that the
 * network no longer has. Filters stay where removing them would leave the host or its containers more exposed than
 * before.
 */

import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Table } from '../../linux/firewall/nft/nft-description.ts';
import { type NftTables, setOrThrow } from '../../linux/firewall/nft/nft-tables.ts';
import { FAMILY_WORDS } from '../../linux/firewall/nft/nft-text.ts';
import { combine, type Outcome, updatedIf } from '../../linux/firewall/outcome.ts';
import { belongsToForwarding, FORWARDING, restoreSysctls, type Sysctls } from '../../linux/proc/sysctl.ts';
import type { Failures } from './drivers/failures.ts';
import type { FamilyDrivers } from './drivers/family-drivers.ts';
import type { Found } from './drivers/found-file.ts';
import type { Isolation } from './drivers/isolation.ts';
import { NOTHING_OBSERVED, type Observed } from './drivers/observed-file.ts';
import type { Records } from './drivers/records.ts';
import type { SubnetFilter } from './drivers/subnet-filter.ts';
import { planRouting } from './family-plan.ts';
import type { FirewallRemains } from './firewall.ts';
import { bridgesBehindPolicy } from './inspection/docker-rules.ts';
import {
  assumedBaseline,
  type HostInterfaces,
  reliesOnForwarding,
  routingZones,
  servesDockerAlone,
} from './inspection/routing-zones.ts';
import { type Departures, departureTables } from './rules/departure-filter.ts';
import { bridgesLeftOpen } from './rules/foreign/docker-needs.ts';
import { type KernelRules, NO_RULES } from './rules/foreign/kernel-rules.ts';
import {
  type FilterFound,
  foundAfterRemoval,
  jumpsToDocker,
  NOTHING_MISSING,
  type Restriction,
} from './rules/iptables/iptables-filter.ts';
import { ingressFilterTables, NFT_TABLE } from './rules/main/ingress-filter.ts';
import { type FilteredSubnet, subnetFilterTables } from './rules/main/subnet-filter.ts';
import { EGRESS_TABLE } from './rules/restricted/egress.ts';
import { RESTRICTION_TABLE } from './rules/restricted/restriction-tables.ts';
import { ROUTING_TABLE } from './rules/routing-table.ts';
import type { BootFilters } from './standby/boot-filters.ts';

interface RemovalParts {
  readonly tables: NftTables;
  readonly families: Readonly<Record<Family, FamilyDrivers>>;
  readonly isolation: Isolation;
  readonly subnetFilter: SubnetFilter;
  readonly records: Records;
  readonly sysctls: Sysctls;
  readonly bootFilters: BootFilters | null;
  readonly filtersDepartures: boolean;
  readonly interfaces: () => Promise<HostInterfaces>;
}

/** The rules in iptables and nftables that remain to restrict forwarding, if forwarding stays on. */
interface Remaining {
  readonly restriction: Restriction;
  readonly routingTables: readonly Table[];
}

interface FamilyRemoved {
  readonly outcome: Outcome;
  readonly filteredSubnets: readonly FilteredSubnet[];
}

export class Removal {
  readonly #parts: RemovalParts;
  /** The tables of the departure filter, which stay. */
  #departures: readonly Table[] = [];

  constructor(parts: RemovalParts) {
    this.#parts = parts;
  }

  /** Installs the departure filter, and keeps it through the removal. Throws TsflannelError. */
  async filterDepartures(departures: Departures): Promise<void> {
    this.#departures = departureTables(departures);
    try {
      for (const f of FAMILIES) await this.#setTrafficTable(f);
    } catch (error) {
      this.#departures = [];
      throw error;
    }
  }

  #setTrafficTable(f: Family): Promise<Outcome> {
    const tables = this.#departures.filter(({ family }) => family === FAMILY_WORDS[f].ip);
    return setOrThrow(this.#parts.families[f].traffic, tables);
  }

  /** Removes the rules and restores the sysctls, and returns what has to stay. Throws TsflannelError. */
  async removeAll(keepsTunnelClosed: boolean): Promise<FirewallRemains> {
    const { tables, families, isolation, records, interfaces, bootFilters, filtersDepartures } = this.#parts;
    if (filtersDepartures) await bootFilters?.sync('departure', null);
    const before = await records.readFound();

    const hasBridgeFilter = await isolation.remove(await interfaces(), keepsTunnelClosed);
    // Keep the egress rules of Compose projects for as long as the bridge filter of the named networks stays.
    const kept = hasBridgeFilter ? ([EGRESS_TABLE] as const) : [];
    // The main table and the routing filter are removed last, if at all.
    await tables.removeUnwanted(NFT_TABLE, ROUTING_TABLE, RESTRICTION_TABLE, ...kept);

    const ipv4 = await families[4].read();
    await this.#removeFamily(4, ipv4);
    const ipv6 = await this.#readIpv6(before);
    const filteredSubnets = ipv6 === null ? [] : (await this.#removeFamily(6, ipv6)).filteredSubnets;
    await records.removeUnneeded();

    const { sysctls } = await records.readFound();
    return {
      forwards: FAMILIES.filter((f) => FORWARDING[f] in sysctls),
      openBridges: [...new Set([ipv4, ipv6 ?? NO_RULES].flatMap(bridgesLeftOpen))],
      ...(filteredSubnets.length > 0 && { filteredSubnets }),
      ...(hasBridgeFilter && { hasBridgeFilter }),
      hasPolicy: ipv4.opened.length > 0,
    };
  }

  /** Removes the rules that an earlier configuration has left in other address families than `wanted`. */
  async removeOtherFamilies(wanted: readonly Family[], failures: Failures): Promise<Outcome> {
    const { families, records } = this.#parts;
    const { filters } = await records.readFound();

    const outcomes: Outcome[] = [];
    for (const f of FAMILIES.filter((one) => filters[one] !== undefined && !wanted.includes(one))) {
      const effect = `Cannot remove the IPv${f} rules of an earlier configuration`;
      const remove = async (): Promise<Outcome> =>
        (await this.#removeFamily(f, await families[f].read())).outcome;
      outcomes.push(await failures.attempt(effect, remove));
    }
    return combine(...outcomes);
  }

  /** Reads the rules of IPv6. Returns null on a host without IPv6, where none of our rules can be. */
  async #readIpv6({ filters }: Found): Promise<KernelRules | null> {
    const rules = this.#parts.families[6].read();
    return filters[6] === undefined ? rules.catch(() => null) : rules;
  }

  /**
   * Restores the original rules and sysctls of one address family, and removes them from found.json.
   * Forwarding that we turned on stays on if containers, virtual machines or a gateway rely on it: Docker may
   * not even start again without it. The rules that restrict forwarding then stay too, and so does
   * accept_ra=2, which keeps the IPv6 default route.
   */
  async #removeFamily(f: Family, present: KernelRules): Promise<FamilyRemoved> {
    const { families, records, subnetFilter } = this.#parts;
    const { sysctls, filters } = await records.readFound();
    const { [f]: found, ...otherFilters } = filters;
    const interfaces = await this.#parts.interfaces();
    // Drop `closed` from observed.json. Only the nftables table and its systemd drop-in then list the blocked
    // subnets, so the user can unblock them permanently by deleting those two.
    const { closed: recorded, ...before } = (await records.readObserved())[f];
    const closed =
      f === 6 ? (recorded ?? (await subnetFilter.readClosed(FORWARDING[f] in sysctls))) : undefined;
    const filteredSubnets = subnetFilter.filtered(closed, interfaces);

    const baseline = before.baseline ?? assumedBaseline(interfaces);
    const forwards = FORWARDING[f] in sysctls && reliesOnForwarding(interfaces, present, baseline, f);
    const observed = forwards ? { ...before, baseline } : NOTHING_OBSERVED;
    const staying = filterThatStays(f, interfaces, observed, present);
    const settings = Object.entries(sysctls);
    const restored = settings.filter(
      ([key]) => key.startsWith(`net/ipv${f}/`) && !(forwards && belongsToForwarding(key)),
    );

    // Forwarding is turned off before the rules that restrict it are removed.
    const hasRestored = await restoreSysctls(this.#parts.sysctls, Object.fromEntries(restored));
    const outcome = await removeRules(
      families[f],
      present,
      found ?? NOTHING_MISSING,
      staying,
      filteredSubnets,
    );

    const traffic = await this.#setTrafficTable(f);

    const remaining = forwards &&
      found && { [f]: foundAfterRemoval(present.tables.filter, found, staying.restriction) };
    await records.storeObserved({ [f]: observed });
    await records.storeFound({
      sysctls: Object.fromEntries(settings.filter((entry) => !restored.includes(entry))),
      filters: { ...otherFilters, ...remaining },
    });
    return { outcome: combine(outcome, traffic, updatedIf(hasRestored)), filteredSubnets };
  }
}

/** Removes our filters and NAT of one address family, except the ingress filter, the subnet filter and what restricts forwarding. */
async function removeRules(
  drivers: FamilyDrivers,
  present: KernelRules,
  found: FilterFound,
  { restriction, routingTables }: Remaining,
  filteredSubnets: readonly FilteredSubnet[],
): Promise<Outcome> {
  const main =
    filteredSubnets.length > 0
      ? subnetFilterTables(filteredSubnets)
      : ingressFilterTables(drivers.family, bridgesLeftOpen(present));
  return combine(
    await setOrThrow(drivers.relay, []),
    // If the routing filter moves between iptables and nftables, write it to the new place before removing it
    // from the old one.
    routingTables.length > 0 ? await setOrThrow(drivers.routing, routingTables) : 'unchanged',
    await drivers.iptables.remove(present.tables, found, restriction),
    routingTables.length > 0 ? 'unchanged' : await setOrThrow(drivers.routing, []),
    await setOrThrow(drivers.main.claim, main),
  );
}

/**
 * The rules that restrict forwarding after the removal. A host that forwards only for Docker gets the FORWARD policy
 * that Docker would have set. Any other host keeps the routing filter.
 */
function filterThatStays(
  f: Family,
  interfaces: HostInterfaces,
  { baseline, docker }: Observed,
  present: KernelRules,
): Remaining {
  if (baseline === null) return { restriction: null, routingTables: [] };

  const { tables } = present;
  const zones = routingZones(f, interfaces, present, baseline, bridgesBehindPolicy(docker, null, present));
  if (!tables.lacks && jumpsToDocker(tables.filter) && servesDockerAlone(zones, present, baseline))
    return { restriction: 'policy', routingTables: [] };

  const routing = planRouting(f, zones, tables, null);
  return { restriction: routing.chains, routingTables: routing.tables };
}

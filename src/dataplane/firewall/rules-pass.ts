/**
 * One pass over this host's firewall rules: the named networks' tables first, then each address family, then the
 * drop-ins for the next boot. A feature that fails is reported, and the others go on. host-firewall.ts decides when a
 * pass is due.
 */

import type { Problem } from '../../api/status.ts';
import type { BridgeRange } from '../../lib/net/bridges.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { Exec } from '../../linux/firewall/exec.ts';
import { combine, type Outcome, updatedIf } from '../../linux/firewall/outcome.ts';
import type { RulesReader } from '../../linux/firewall/read/rules-reader.ts';
import { isInUserNamespace } from '../../linux/proc/capabilities.ts';
import { FORWARDING, type Sysctls } from '../../linux/proc/sysctl.ts';
import { Failures } from './drivers/failures.ts';
import type { FamilyDrivers } from './drivers/family-drivers.ts';
import { applyFamily, type FamilyApplied } from './drivers/family-firewall.ts';
import { removeFlannelRules, removeFlannelTables } from './drivers/flannel-leftovers.ts';
import type { Isolated, Isolation } from './drivers/isolation.ts';
import type { Observed } from './drivers/observed-file.ts';
import type { Records } from './drivers/records.ts';
import type { SubnetFilter } from './drivers/subnet-filter.ts';
import { FULL_PROTECTION, type Protection } from './firewall.ts';
import type { HostInterfaces } from './inspection/routing-zones.ts';
import type { Removal } from './removal.ts';
import { type FirewallConfig, familyOf, localNetworks } from './rules/config.ts';
import { type FilterFound, NOTHING_MISSING } from './rules/iptables/iptables-filter.ts';
import { withNetworks } from './rules/variants.ts';
import type { BootFilters } from './standby/boot-filters.ts';
import { keepBootFilters } from './standby/keeper.ts';

interface PassParts {
  readonly exec: Exec;
  readonly reader: RulesReader;
  readonly sysctls: Sysctls;
  readonly records: Records;
  readonly families: Readonly<Record<Family, FamilyDrivers>>;
  readonly isolation: Isolation;
  readonly subnetFilter: SubnetFilter;
  readonly removal: Removal;
  readonly bootFilters: BootFilters | null;
  readonly filtersDepartures: boolean;
  readonly adoptsFlannel: boolean;
}

type FamilyResult = FamilyApplied & { readonly closed: Observed['closed'] };

/** What a pass over the rules has achieved. */
export interface RulesResult {
  readonly outcome: Outcome;
  /** The iptables tools in which our rules were repaired. */
  readonly repairedTools: readonly string[];
  readonly protection: Omit<Protection, 'retryAtMs'>;
  readonly problems: readonly Problem[];
  /** The families in which forwarding may be turned on. */
  readonly forwardable: readonly Family[];
  /** The bridges of the named networks that work. */
  readonly openNetworks: readonly string[];
  readonly podBridges: readonly BridgeRange[];
}

export const NO_RESULT: RulesResult = {
  outcome: 'unchanged',
  repairedTools: [],
  protection: FULL_PROTECTION,
  problems: [],
  forwardable: [],
  openNetworks: [],
  podBridges: [],
};

export class RulesPass {
  readonly #parts: PassParts;

  constructor(parts: PassParts) {
    this.#parts = parts;
  }

  /** `openBefore` are the `openNetworks` of the last pass. */
  async run(
    config: FirewallConfig,
    interfaces: HostInterfaces,
    openBefore: readonly string[],
  ): Promise<RulesResult> {
    const { removal, subnetFilter, adoptsFlannel, bootFilters, filtersDepartures } = this.#parts;
    const failures = new Failures();
    const families = config.families.map(familyOf);
    // This reads found.json, so a damaged file ends the pass before anything is changed.
    const removed = await removal.removeOtherFamilies(families, failures);

    const networks = localNetworks(config).map(({ bridge }) => bridge);
    const established = networks.filter(
      (bridge) => openBefore.includes(bridge) || interfaces.links.some(({ name }) => name === bridge),
    );
    const isolation = await this.#parts.isolation.apply(config, interfaces, established, failures);

    const isolated = withNetworks(config, isolation.bridges);
    const applied = new Map<Family, FamilyResult>();
    for (const f of families) applied.set(f, await this.#applyFamily(f, isolated, interfaces, failures));

    const forwardable = families.filter((f) => applied.get(f)?.mayForward);
    const flannel =
      adoptsFlannel && forwardable.length === families.length
        ? await failures.attempt("Cannot remove flannel's rules", () => this.#removeFlannel(config, families))
        : 'unchanged';

    const ipv6 = applied.get(6);
    const subnet = ipv6 ? subnetFilter.filtered(ipv6.closed, interfaces) : null;
    const facts = { config, interfaces, restrictions: isolation.restrictions, subnet, filtersDepartures };
    const atBoot = bootFilters === null ? [] : await keepBootFilters(bootFilters, facts);

    const results = [...applied.values()];
    const closedNetworks = findClosedNetworks(networks, established, isolation, applied.get(4));
    return {
      outcome: combine(removed, isolation.outcome, flannel, ...results.map(({ outcome }) => outcome)),
      repairedTools: results.flatMap(({ repairedTool }) => repairedTool ?? []),
      protection: {
        unfiltered: families.filter((f) => !applied.get(f)?.isFiltered),
        closedNetworks,
        failures: failures.problems,
        networkRulesFailure: isolation.failure,
        ...(results.some(({ lacksAgentProbes }) => lacksAgentProbes) && { lacksAgentProbes: true }),
      },
      problems: [...distinct(results.flatMap(({ problems }) => problems)), ...atBoot],
      forwardable,
      openNetworks: networks.filter((bridge) => !closedNetworks.has(bridge)),
      podBridges: results.flatMap(({ podBridges }) => podBridges),
    };
  }

  /** Removes those of flannel's rules that the agent's have replaced. */
  async #removeFlannel(config: FirewallConfig, families: readonly Family[]): Promise<Outcome> {
    const { exec, reader } = this.#parts;
    if (!config.flannelRules) return updatedIf(await removeFlannelRules(exec, reader));
    const areReplaced = families.every((f) => this.#parts.families[f].flannel.replacesTables);
    return updatedIf(areReplaced && (await removeFlannelTables(exec, reader)));
  }

  async #applyFamily(
    f: Family,
    config: FirewallConfig,
    interfaces: HostInterfaces,
    failures: Failures,
  ): Promise<FamilyResult> {
    const { records, subnetFilter } = this.#parts;
    const { sysctls, filters } = await records.readFound();
    const isOn = (await this.#parts.sysctls.read(FORWARDING[f])) !== '0';

    const store = (filter: FilterFound): Promise<void> =>
      records.storeFound({ sysctls, filters: { ...filters, [f]: filter } });
    const storeObserved = (observed: Observed): Promise<void> => records.storeObserved({ [f]: observed });

    const forwardingBy = FORWARDING[f] in sysctls ? 'us' : isOn ? 'others' : 'nobody';
    const { closed: recorded, ...seen } = (await records.readObserved())[f];
    const closed =
      f === 6 ? await subnetFilter.wanted(config, recorded, forwardingBy !== 'others') : undefined;
    const observed = { ...seen, ...(closed && { closed }) };
    const filtered = subnetFilter.filtered(closed, interfaces);

    const applied = await applyFamily(
      this.#parts.families[f],
      config,
      { forwardingBy, interfaces, observed, filtered, isInUserNamespace: isInUserNamespace() },
      { found: filters[f] ?? NOTHING_MISSING, isRecorded: f in filters, store, storeObserved },
      failures,
    );
    return { ...applied, closed };
  }
}

/**
 * The named networks that must stay blocked, with the causes. A failed update blocks no network that worked
 * before (`established`).
 */
function findClosedNetworks(
  bridges: readonly string[],
  established: readonly string[],
  isolation: Isolated,
  ipv4: FamilyApplied | undefined,
): ReadonlyMap<string, Problem> {
  const closed = new Map<string, Problem>();
  for (const bridge of bridges) {
    const mayStay = established.includes(bridge) && ipv4?.isFiltered;
    const cause = isolation.bridges.includes(bridge) ? !mayStay && ipv4?.obstacle : isolation.obstacle;
    if (cause) closed.set(bridge, cause);
  }
  return closed;
}

/** The problems without duplicates, because both families may report the same one. */
export function distinct(problems: readonly Problem[]): readonly Problem[] {
  return [...new Map(problems.map((one) => [one.text, one])).values()];
}

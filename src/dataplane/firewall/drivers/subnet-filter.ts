/**
 * Finds the IPv6 subnets that need the subnet filter, which closes them to external hosts. A subnet that an agent has
 * closed stays closed after a boot without an agent, although it is then Docker that turns forwarding on.
 */

import { cidrContains } from '../../../lib/net/cidr.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { bridgesBehindPolicy } from '../inspection/docker-rules.ts';
import { type HostInterfaces, isDockerBridge } from '../inspection/routing-zones.ts';
import { type FirewallConfig, familyOf } from '../rules/config.ts';
import { bridgesLeftOpen } from '../rules/foreign/docker-needs.ts';
import { jumpsToDocker } from '../rules/iptables/iptables-filter.ts';
import {
  type ClosedSubnets,
  closedSubnetsIn,
  type FilteredSubnet,
  SUBNET_FILTER_CHAIN,
  withOwnSubnets,
} from '../rules/main/subnet-filter.ts';
import type { BootFilters } from '../standby/boot-filters.ts';
import type { FamilyDrivers } from './family-drivers.ts';

export class SubnetFilter {
  readonly #families: Readonly<Record<Family, FamilyDrivers>>;
  readonly #bootFilters: BootFilters | null;
  /** The subnets that were closed when this agent started. Cached because its first pass replaces the subnet filter. */
  #inherited: { readonly closed: ClosedSubnets | undefined } | null = null;

  constructor(families: Readonly<Record<Family, FamilyDrivers>>, bootFilters: BootFilters | null) {
    this.#families = families;
    this.#bootFilters = bootFilters;
  }

  /**
   * Reads the closed subnets from the kernel's table, or else from the drop-in, which survives a flush of the rules.
   * Used when tsflannel's rules are removed, if no agent has recorded the closed subnets.
   */
  async readClosed(isOurForwarding: boolean): Promise<ClosedSubnets | undefined> {
    const inKernel = await this.#readTable(isOurForwarding);
    if (inKernel !== undefined || this.#bootFilters === null) return inKernel;
    const statements = (await this.#bootFilters.read('subnet')).split(/[;\n]/);
    return closedSubnetsIn(statements.map((statement) => statement.trim()));
  }

  /**
   * Reads the subnets that the kernel's main table closes. An agent's ingress filter may exist for other reasons, so
   * it counts only if tsflannel turned IPv6 forwarding on (`isOurForwarding`).
   */
  async #readTable(isOurForwarding: boolean): Promise<ClosedSubnets | undefined> {
    const table = await this.#families[6].main.claim.inspect();
    return isOurForwarding || table.hasChain(SUBNET_FILTER_CHAIN) ? closedSubnetsIn(table.rules) : undefined;
  }

  /**
   * The subnets that an agent with this configuration keeps closed. `recorded` are those that were closed
   * before.
   */
  async wanted(
    config: FirewallConfig,
    recorded: ClosedSubnets | undefined,
    isOurForwarding: boolean,
  ): Promise<ClosedSubnets | undefined> {
    const family = config.families.find((one) => familyOf(one) === 6);
    if (family === undefined || config.flannelRules) return undefined;

    this.#inherited ??= { closed: recorded ?? (await this.#readTable(false)) };
    const earlier = recorded ?? this.#inherited.closed;
    return isOurForwarding || earlier !== undefined ? withOwnSubnets(earlier, family) : undefined;
  }

  /** The closed subnets on Docker's bridges that nothing else protects without an agent, by the rules as last read. */
  filtered(closed: ClosedSubnets | undefined, { addresses }: HostInterfaces): readonly FilteredSubnet[] {
    if (closed === undefined) return [];
    const ipv6 = this.#families[6].lastRead;
    const hasDockerRules = ipv6.docker !== null || jumpsToDocker(ipv6.tables.filter);
    if (hasDockerRules || bridgesLeftOpen(ipv6).length > 0) return [];

    // Docker's IPv4 rules reveal its bridges with unusual names.
    const named = bridgesBehindPolicy(null, null, this.#families[4].lastRead) ?? [];
    const ofDocker = addresses.filter(({ iface }) => isDockerBridge(iface) || named.includes(iface));
    return closed.subnets.flatMap((subnet) => {
      const bridges = ofDocker.filter(({ ip }) => cidrContains(subnet, ip)).map(({ iface }) => iface);
      return bridges.length === 0 ? [] : [{ network: closed.network, subnet, bridges }];
    });
  }
}

/** Applies and removes the isolation of named networks: its tables and proxy ARP. */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import { combine, type Outcome } from '../../../linux/firewall/outcome.ts';
import type { Sysctls } from '../../../linux/proc/sysctl.ts';
import type { System } from '../../../linux/system.ts';
import type { NetworkNeeds } from '../firewall.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import { type FirewallConfig, type FirewallNetwork, localNetworks, vxlanIdOf } from '../rules/config.ts';
import {
  bridgeFilterTable,
  ISOLATION_TABLE,
  isNetworkBridge,
  stampingBridgeFilterTable,
} from '../rules/networks/bridge-filter.ts';
import { isolationTables } from '../rules/networks/isolation-tables.ts';
import { arpTables, bridgePortTables } from '../rules/networks/link-tables.ts';
import { findVxlanId } from '../rules/networks/tunnel-filter.ts';
import { type Variant, variantsOf, withNetworks } from '../rules/variants.ts';
import { type Failures, refusalOf } from './failures.ts';
import { type Installed, ProtectingTable } from './protecting-table.ts';
import { type Restricted, RestrictionDriver } from './restrictions.ts';

/** What the isolation has achieved in one pass. */
export interface Isolated {
  readonly outcome: Outcome;
  /** The bridges of the networks that are isolated. */
  readonly bridges: readonly string[];
  /** Why the other networks are not isolated; null if all are. */
  readonly obstacle: Problem | null;
  /** Why the isolation or the restrictions are not up to date, even if earlier rules still hold. */
  readonly failure: Problem | null;
  readonly restrictions: Restricted['tables'];
}

export class Isolation {
  readonly #restrictions: RestrictionDriver;
  readonly #table: ProtectingTable;
  /** The table that checks the sources within a bridge. It needs the kernel module nft_meta_bridge. */
  readonly #ports: TableClaim;
  /**
   * The table that limits proxy ARP. It needs the family `arp`. Without it, proxy ARP covers more addresses,
   * whose packets are still dropped.
   */
  readonly #arp: TableClaim;
  readonly #sysctls: Sysctls;
  #problems: readonly Problem[] = [];

  constructor(tables: NftTables, system: Pick<System, 'sysctls' | 'broadcastArp'>) {
    // Tables are repaired in the order of the `claim` calls, so the restrictions come first. After a flush,
    // the isolation table would open a restricted network if it returned before the restrictions.
    this.#restrictions = new RestrictionDriver(tables, system);
    this.#table = new ProtectingTable(tables, 'ip', ISOLATION_TABLE);
    this.#ports = tables.claim(ISOLATION_TABLE, ['bridge']);
    this.#arp = tables.claim(ISOLATION_TABLE, ['arp']);
    this.#sysctls = system.sysctls;
  }

  get problems(): readonly Problem[] {
    return [...this.#problems, ...this.#restrictions.problems];
  }

  /** The bridges of those networks that the tables of an earlier agent isolate and restrict. */
  async inherit(networks: readonly NetworkNeeds[]): Promise<readonly string[]> {
    const restricted = await this.#restrictions.inherit(await this.#isolatedByKernel(networks));
    return restricted.map(({ bridge }) => bridge);
  }

  /**
   * Applies the isolation and the restrictions of named networks. `established` has the bridges of the
   * networks that worked before, and that a failure must not close.
   */
  async apply(
    wanted: FirewallConfig,
    interfaces: HostInterfaces,
    established: readonly string[],
    failures: Failures,
  ): Promise<Isolated> {
    const restricted = await this.#restrictions.apply(wanted, failures);
    const all = localNetworks(wanted).map(({ bridge }) => bridge);
    const config = withNetworks(
      wanted,
      all.filter((bridge) => !restricted.unprotected.includes(bridge)),
    );
    const links = networkBridges(interfaces);
    const networks = localNetworks(config);

    const { outcome, variant, error } = await this.#setTable(config, links, established);
    const isolated = await this.#isolatedBy(variant, withNetworks(config, established));

    // If the kernel rejects one of these tables, remove it, because an outdated version would drop valid frames.
    const optional = [
      await this.#arp.set(arpTables(networks), []),
      await this.#ports.set(bridgePortTables(config), []),
    ];

    this.#problems = await this.#optionalTableProblems();

    const failure = error === null ? null : failures.add(effectOf(variant), error);
    const lacksOnlyFeature = typeof variant === 'object' && variant.effect !== undefined;
    return {
      outcome: combine(outcome, restricted.outcome, ...optional),
      bridges: isolated.map(({ bridge }) => bridge),
      obstacle: isolated.length < networks.length ? failure : restricted.failure,
      failure: restricted.failure ?? (lacksOnlyFeature ? null : failure),
      restrictions: restricted.tables,
    };
  }

  /**
   * Installs the isolation table. Its last variants have only the established networks, in case the kernel rejects a new
   * network's rules.
   */
  #setTable(
    config: FirewallConfig,
    links: readonly string[],
    established: readonly string[],
  ): Promise<Installed<Variant>> {
    const hasOldAndNew = established.length > 0 && established.length < localNetworks(config).length;
    const withoutNew = hasOldAndNew ? variantsOf(withNetworks(config, established)) : [];
    return this.#table.set<Variant>(
      // These have no `effect`, because the closed network is the failure to report.
      [...variantsOf(config), ...withoutNew.map((variant) => ({ config: variant.config }))],
      (variant) => isolationTables(variant.config, links),
      [stampingBridgeFilterTable(vxlanIdOf(config))],
    );
  }

  /** The networks that are isolated now that the kernel has this variant of the table. */
  async #isolatedBy(
    variant: Installed<Variant>['variant'],
    established: FirewallConfig,
  ): Promise<readonly NetworkNeeds[]> {
    if (variant === 'closed') return [];
    if (variant === 'earlier') return this.#isolatedByKernel(localNetworks(established));
    return localNetworks(variant.config);
  }

  /**
   * Turns on proxy ARP on these bridges only: a container treats its network's whole range as on-link, so the
   * host must answer for the addresses on other hosts. These settings disappear with the bridge, so
   * found.json does not record them.
   */
  async setProxyArp(networks: readonly FirewallNetwork[], interfaces: HostInterfaces): Promise<void> {
    const wanted = new Map(networks.map((network) => [network.bridge, network]));
    const set = async (key: string, value: string): Promise<void> => {
      if (((await this.#sysctls.read(key)) ?? value) !== value) await this.#sysctls.write(key, value);
    };

    for (const bridge of networkBridges(interfaces)) {
      // By default the kernel delays each answer by up to 0.8 seconds.
      if (wanted.has(bridge)) await set(`net/ipv4/neigh/${bridge}/proxy_delay`, '0');
      await set(`net/ipv4/conf/${bridge}/proxy_arp`, wanted.has(bridge) ? '1' : '0');
      // Under a policy, the host also answers for the neighbours on the bridge.
      await set(
        `net/ipv4/conf/${bridge}/proxy_arp_pvlan`,
        wanted.get(bridge)?.policy === 'enforce' ? '1' : '0',
      );
    }
  }

  /**
   * Removes the isolation. The restrictions stay while named networks have bridges. The bridge filter stays then too,
   * or if it has to keep the tunnel closed. Resolves to whether the bridge filter stays. Throws TsflannelError.
   */
  async remove(interfaces: HostInterfaces, keepsTunnelClosed: boolean): Promise<boolean> {
    this.#problems = [];
    await this.setProxyArp([], interfaces);

    const vxlan = findVxlanId((await this.#table.claim.inspect()).rules.join('\n'));
    const stays = networkBridges(interfaces).length > 0 || (keepsTunnelClosed && vxlan !== null);
    await setOrThrow(this.#table.claim, stays ? [bridgeFilterTable(vxlan)] : []);

    for (const claim of [this.#arp, this.#ports]) await setOrThrow(claim, []);
    if (networkBridges(interfaces).length === 0) await this.#restrictions.remove();
    return stays;
  }

  /** The networks that the kernel's table isolates. A table that nft cannot list counts as isolating all. */
  async #isolatedByKernel(networks: readonly NetworkNeeds[]): Promise<readonly NetworkNeeds[]> {
    const table = await this.#table.claim.inspect();
    if (table.state === 'unknown') return networks;
    if (!(table.hasNat && table.filtersAt('prerouting') && table.filtersAt('forward'))) return [];

    const bridges = table.interfaces();
    return networks.filter(({ bridge }) => bridges.has(bridge));
  }

  async #optionalTableProblems(): Promise<readonly Problem[]> {
    const [arp, ports] = [this.#arp, this.#ports].map(({ error }) =>
      error === null ? null : refusalOf(error).text,
    );

    // With br_netfilter, packets between containers of one bridge pass the `ip` table, which checks their
    // sources too.
    const isUnchecked = ports && (await this.#sysctls.read('net/bridge/bridge-nf-call-iptables')) !== '1';
    return [
      ...(arp ? [problem('named-network-arp-unlimited', { reason: arp })] : []),
      ...(isUnchecked ? [problem('named-network-bridges-unchecked', { reason: ports })] : []),
    ];
  }
}

function effectOf(variant: Installed<Variant>['variant']): string {
  const rules = `the rules that isolate named networks (nftables table ${ISOLATION_TABLE})`;
  if (variant === 'closed') return `Cannot install ${rules}, so these networks are closed on this host`;
  if (variant === 'earlier')
    return `Cannot update ${rules}, so the earlier ones stay and new networks are closed on this host`;
  return variant.effect ?? `Cannot install ${rules} for a new network, so it is closed on this host`;
}

/** The bridges of named networks that exist on this host. */
function networkBridges({ links }: HostInterfaces): readonly string[] {
  return links.map(({ name }) => name).filter(isNetworkBridge);
}

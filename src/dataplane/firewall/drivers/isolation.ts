/** Applies and removes what isolates named networks: their nftables tables, proxy ARP, and the filter for the next boot. */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { systemReason } from '../../../lib/errors.ts';
import type { Table } from '../../../linux/firewall/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft-tables.ts';
import type { Sysctls } from '../../../linux/sysctl.ts';
import type { HostInterfaces } from '../inspection/routing-zones.ts';
import { BRIDGE_FILTER, ISOLATION_TABLE, isNetworkBridge } from '../rules/bridge-filter.ts';
import { type FirewallConfig, localNetworks } from '../rules/config.ts';
import { arpTables, bridgePortTables, isolationTables } from '../rules/isolation-tables.ts';
import type { NetworksBootFilter } from './boot-filter.ts';

export class Isolation {
  readonly #tables: TableClaim;
  /** Needs the kernel module nft_meta_bridge. */
  readonly #ports: OptionalTable;
  /** Needs nftables' `arp` family. Without it proxy ARP answers for more addresses, whose packets are still filtered. */
  readonly #arp: OptionalTable;
  readonly #sysctls: Sysctls;
  readonly #bootFilter: NetworksBootFilter | null;
  #problems: readonly Problem[] = [];

  /** `bootFilter` is null on a host where systemd does not start Docker. */
  constructor(tables: NftTables, sysctls: Sysctls, bootFilter: NetworksBootFilter | null) {
    this.#tables = tables.claim(ISOLATION_TABLE, ['ip']);
    this.#ports = new OptionalTable(tables.claim(ISOLATION_TABLE, ['bridge']));
    this.#arp = new OptionalTable(tables.claim(ISOLATION_TABLE, ['arp']));
    this.#sysctls = sysctls;
    this.#bootFilter = bootFilter;
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Resolves to whether rules were written. Throws TsflannelError if nft fails. */
  async apply(config: FirewallConfig, interfaces: HostInterfaces): Promise<boolean> {
    const tables = isolationTables(config, networkBridges(interfaces));
    const networks = localNetworks(config);
    const wrote = [
      await setOrThrow(this.#tables, tables),
      await this.#arp.set(arpTables(networks)),
      await this.#ports.set(bridgePortTables(networks)),
    ];
    this.#problems = [
      ...(await this.#uncheckedPorts()),
      ...(await this.#keepBootFilter(config, tables.length > 0)),
    ];
    return wrote.includes(true);
  }

  /**
   * Turns on proxy ARP: a container has the whole range on its link, and the host answers for the slices of other hosts.
   * These settings go with the bridge, so found.json does not record them.
   */
  async setProxyArp(config: FirewallConfig | null, interfaces: HostInterfaces): Promise<void> {
    const wanted = new Set((config === null ? [] : localNetworks(config)).map(({ bridge }) => bridge));
    const set = async (key: string, value: string): Promise<void> => {
      if (((await this.#sysctls.read(key)) ?? value) !== value) await this.#sysctls.write(key, value);
    };
    for (const bridge of networkBridges(interfaces)) {
      // By default the kernel delays each answer by up to 0.8 seconds.
      if (wanted.has(bridge)) await set(`net/ipv4/neigh/${bridge}/proxy_delay`, '0');
      await set(`net/ipv4/conf/${bridge}/proxy_arp`, wanted.has(bridge) ? '1' : '0');
    }
  }

  /** Leaves only the bridge filter, or nothing if no bridge needs it. Resolves to the bridges. Throws TsflannelError. */
  async remove(interfaces: HostInterfaces): Promise<readonly string[]> {
    const bridges = networkBridges(interfaces);
    this.#problems = [];
    await this.setProxyArp(null, interfaces);
    await setOrThrow(this.#tables, bridges.length > 0 ? [BRIDGE_FILTER] : []);
    for (const { claim } of [this.#arp, this.#ports]) await setOrThrow(claim, []);
    return bridges;
  }

  /** With br_netfilter, packets between containers of one bridge pass the `ip` table, which checks their sources too. */
  async #uncheckedPorts(): Promise<readonly Problem[]> {
    if (!this.#ports.isRefused) return [];
    const isFiltered = (await this.#sysctls.read('net/bridge/bridge-nf-call-iptables')) === '1';
    return isFiltered ? [] : [problem('named-network-bridges-unchecked', {})];
  }

  async #keepBootFilter({ engine }: FirewallConfig, isNeeded: boolean): Promise<readonly Problem[]> {
    const filter = this.#bootFilter;
    if (filter === null) return [];
    try {
      if (isNeeded) await filter.write();
      // Docker creates its bridges when it starts. Until then it may have networks that no bridge shows.
      else if (engine !== null && engine.isStopped !== true) await filter.remove();
      return [];
    } catch (error) {
      if (!(error instanceof Error && 'syscall' in error)) throw error;
      return isNeeded
        ? [problem('named-networks-open-at-boot', { path: filter.path, reason: systemReason(error) })]
        : [];
    }
  }
}

/** A table that some kernels cannot load. A refusal must not keep the other rules of the host from being applied. */
class OptionalTable {
  readonly claim: TableClaim;
  /** The description that the kernel has refused, as JSON. It is not tried again. */
  #refused: string | null = null;

  constructor(claim: TableClaim) {
    this.claim = claim;
  }

  get isRefused(): boolean {
    return this.#refused !== null;
  }

  /** Resolves to whether rules were written. */
  async set(tables: readonly Table[]): Promise<boolean> {
    const key = JSON.stringify(tables);
    if (key === this.#refused) return false;
    const wrote = await this.claim.set(tables);
    this.#refused = this.claim.error === null || tables.length === 0 ? null : key;
    // Without this the owner of the tables would retry for ever, and an outdated table would drop valid frames.
    if (this.isRefused) await this.claim.set([]);
    return wrote;
  }
}

/** The bridges of named networks that exist on this host. */
function networkBridges({ links }: HostInterfaces): readonly string[] {
  return links.map(({ name }) => name).filter(isNetworkBridge);
}

/**
 * The drivers of one address family's tables and chains. Also reads the foreign rules that tsflannel's rules
 * depend on.
 */

import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, LIST_TABLES, output } from '../../../linux/firewall/exec.ts';
import type { NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft/nft-tables.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import { assumeDockerBridges, DOCKER_TABLE, parseDockerBridges } from '../inspection/docker-nftables.ts';
import type { FirewallEngine } from '../rules/config.ts';
import { type DockerBridges, type KernelRules, NO_RULES } from '../rules/foreign/kernel-rules.ts';
import { NFT_TABLE } from '../rules/main/ingress-filter.ts';
import { RELAY_TABLE } from '../rules/relay-table.ts';
import { ROUTING_TABLE } from '../rules/routing-table.ts';
import { TRAFFIC_TABLE } from '../rules/traffic-table.ts';
import type { Failures } from './failures.ts';
import { openedByPolicy } from './firewalld.ts';
import { FlannelKeeper } from './flannel-keeper.ts';
import { Iptables } from './iptables.ts';
import { isWorking, ProtectingTable } from './protecting-table.ts';
import { readSourceNat } from './read-source-nat.ts';

export class FamilyDrivers {
  readonly family: Family;
  readonly main: ProtectingTable;
  readonly traffic: TableClaim;
  readonly relay: TableClaim;
  readonly routing: TableClaim;
  readonly flannel: FlannelKeeper;
  readonly iptables: Iptables;
  readonly #exec: Exec;
  readonly #reader: RulesReader;
  #lastRead: KernelRules = NO_RULES;
  #nativeChains: readonly NftChain[] | null = null;

  constructor(exec: Exec, tables: NftTables, reader: RulesReader, family: Family) {
    const { ip } = FAMILY_WORDS[family];
    this.family = family;
    this.#exec = exec;
    this.#reader = reader;

    this.main = new ProtectingTable(tables, ip, NFT_TABLE);
    this.traffic = tables.claim(TRAFFIC_TABLE, [ip]);
    this.relay = tables.claim(RELAY_TABLE, [ip]);
    this.routing = tables.claim(ROUTING_TABLE, [ip]);
    this.flannel = new FlannelKeeper(exec, reader, family);
    this.iptables = new Iptables(exec, reader, family);
  }

  /** The result of the last `read` that succeeded; NO_RULES before the first. */
  get lastRead(): KernelRules {
    return this.#lastRead;
  }

  get hasRead(): boolean {
    return this.#lastRead !== NO_RULES;
  }

  /** Checks the tools. Throws TsflannelError if nft does not work, or if this host needs an iptables that does not. */
  async check(): Promise<void> {
    const checks = [output(this.#exec, LIST_TABLES), this.iptables.read()];
    // Both tools run at once. If both fail, the failure of nft is reported, whichever came first.
    for (const check of await Promise.allSettled(checks)) if (check.status === 'rejected') throw check.reason;
  }

  /**
   * Whether the kernel has tsflannel's complete main table, which checks the senders of container traffic.
   */
  async hasMainTable(): Promise<boolean> {
    return isWorking(await this.main.claim.inspect());
  }

  /** Reads the rules that ours depend on. Skips Docker's nftables table if Docker uses iptables. */
  async read(engine: FirewallEngine | null = null): Promise<KernelRules> {
    const readsNftables = engine?.firewallBackend !== 'iptables';
    // Runs the tools in parallel: each takes longer to start than to run.
    const [tables, docker, opened] = await Promise.all([
      this.iptables.read(),
      readsNftables ? this.#readDockerBridges() : null,
      openedByPolicy(this.#reader),
    ]);
    const sourceNat = await readSourceNat(this.#reader, this.family, tables, this.#lastRead.sourceNat);
    this.#lastRead = { tables, docker, opened, sourceNat };
    return this.#lastRead;
  }

  /**
   * Reads the chains of nftables. If a tool fails, adds the error to `failures` and returns the previous
   * listing, or null if there is none.
   */
  async readNativeChains(failures: Failures): Promise<readonly NftChain[] | null> {
    try {
      this.#nativeChains = (await this.#reader.read(this.family)).nftables;
    } catch (error) {
      failures.add(
        "Cannot read this host's firewall rules, so clients that use it as a gateway may not reach remote containers",
        error,
      );
    }
    return this.#nativeChains;
  }

  async #readDockerBridges(): Promise<DockerBridges | null> {
    const { ip } = FAMILY_WORDS[this.family];
    const table = await this.#reader.nft.table(ip, DOCKER_TABLE);
    if (table === null || table.unlisted.length === 0) return parseDockerBridges(table?.chains ?? []);
    return assumeDockerBridges(await this.#reader.nft.chains(ip), this.#lastRead.docker?.acceptMark ?? null);
  }
}

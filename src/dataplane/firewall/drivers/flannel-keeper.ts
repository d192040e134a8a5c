/**
 * Maintains flannel's chains of one address family, with `--flannel-rules`. They are the agent's only rules
 * in iptables' table `nat`. With iptables-legacy, RuleChanges does not notice changes to that table, so the
 * table is read again whenever its size changes.
 */

import { isDeepStrictEqual } from 'node:util';
import type { Family } from '../../../lib/net/ip.ts';
import type { Exec } from '../../../linux/firewall/exec.ts';
import type { ChainTable } from '../../../linux/firewall/iptables/iptables-text.ts';
import { type Outcome, updatedIf } from '../../../linux/firewall/outcome.ts';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import type { FirewallConfig, FirewallFamily } from '../rules/config.ts';
import type { VariantTables } from '../rules/foreign/kernel-rules.ts';
import { MASQUERADE, needsFlannelTables, repairFlannelChains } from '../rules/iptables/flannel-chains.ts';
import type { Failures } from './failures.ts';
import { restoreFlannel } from './flannel-leftovers.ts';
import { incompatible } from './iptables.ts';

export class FlannelKeeper {
  readonly #exec: Exec;
  readonly #family: Family;
  readonly #reader: RulesReader;
  /** The last reading of the table on a host with iptables-legacy; null on other hosts. */
  #legacy: { readonly tool: string; readonly bytes: number; readonly nat: ChainTable } | null = null;
  #hasSucceeded = false;
  #replacesTables = false;

  constructor(exec: Exec, reader: RulesReader, family: Family) {
    this.#exec = exec;
    this.#family = family;
    this.#reader = reader;
  }

  /**
   * Whether flannel's nftables tables may be removed, because these chains or the masquerade in tsflannel's main
   * table replace them.
   */
  get replacesTables(): boolean {
    return this.#replacesTables;
  }

  /**
   * Repairs flannel's chains. Before the first success, a failure throws TsflannelError and ends the pass, so that
   * the earlier rules stay and the agent does not become ready.
   */
  async apply(
    tables: VariantTables,
    config: FirewallConfig,
    family: FirewallFamily,
    failures: Failures,
  ): Promise<Outcome> {
    if (config.flannelRules === undefined) return 'unchanged';

    const repair = (): Promise<Outcome> => this.#repair(tables, config, family);
    if (!this.#hasSucceeded) return await repair();
    return await failures.attempt(
      `Cannot repair flannel's chains in ${tables.tool}, so pods may be cut off`,
      repair,
    );
  }

  /** Whether the masquerade has changed in a way that the watch does not see. */
  async hasUnseenChange(): Promise<boolean> {
    const before = this.#legacy;
    if (before === null || before.bytes === this.#legacyBytes()) return false;
    const nat = await this.#readLegacyNat(before.tool).catch(() => null); // the next `apply` reports the error
    return !isDeepStrictEqual(nat, before.nat);
  }

  async #repair(tables: VariantTables, config: FirewallConfig, family: FirewallFamily): Promise<Outcome> {
    const { tool, unreadable = [] } = tables;
    const nat = (await this.#readLegacyNat(tool)) ?? tables.nat;
    const script = repairFlannelChains({ ...tables, nat }, config, family);

    // Refuse to write to a table that iptables cannot list: it seems empty, so each pass would add another jump.
    const unknown = unreadable.find((table) => script.includes(`*${table}\n`));
    if (unknown !== undefined) throw incompatible(tool, unknown);
    await restoreFlannel(this.#exec, this.#reader, tool, script);

    if (this.#hasSucceeded) return script === '' ? 'unchanged' : 'repaired';
    this.#replacesTables = !needsFlannelTables(nat, config);
    this.#hasSucceeded = true;
    return updatedIf(script !== '');
  }

  /** Reads only the two chains of the masquerade. Null without a legacy table. */
  async #readLegacyNat(tool: string): Promise<ChainTable | null> {
    const bytes = this.#legacyBytes();
    this.#legacy = null;
    if (bytes === undefined) return null;

    const nat = new Map([
      ...(await this.#reader.natChain(tool, MASQUERADE.parent)),
      ...(await this.#reader.natChain(tool, MASQUERADE.chain)),
    ]);
    this.#legacy = { tool, bytes, nat };
    return nat;
  }

  #legacyBytes(): number | undefined {
    return this.#reader.watch?.legacyTables(this.#family).find(({ name }) => name === 'nat')?.bytes;
  }
}

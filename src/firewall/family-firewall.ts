/**
 * Applies and removes the firewall rules of one address family. Our nftables table is written before our iptables
 * chains, so that its drop rules are in place before iptables accepts more. Each call reads the kernel's rules anew.
 */

import { TsflannelError } from '../errors.ts';
import type { Family } from '../net/ip.ts';
import type { Problem } from '../observe/status.ts';
import { DOCKER_TABLE, parseDockerBridges } from './docker-bridges.ts';
import { engineNeeds, guardThatStays, type KernelRules } from './engine-needs.ts';
import { type Exec, output } from './exec.ts';
import { type FilterFound, forwardChainRules } from './filter-table.ts';
import { type FirewallConfig, type FirewallEngine, type FirewallFamily, formerSubnets } from './firewall.ts';
import { openedByPolicy } from './firewalld.ts';
import { type Guard, guardTables, NFT_TABLE } from './guard.ts';
import { type FilterMemory, Iptables } from './iptables.ts';
import type { Table } from './nft-description.ts';
import { mainTable } from './nft-table.ts';
import { FAMILY_WORDS } from './nft-text.ts';
import type { NftTables, TableClaim } from './nftables.ts';
import { rawChainRules } from './raw-table.ts';
import type { RulesetWatch } from './ruleset-watch.ts';
import { TRAFFIC_TABLE, trafficTables } from './traffic-table.ts';

interface FamilyApplied {
  readonly wrote: boolean;
  readonly problems: readonly Problem[];
}

export interface FamilyRemoved {
  readonly wrote: boolean;
  /** What the guard rules (guard.ts), which stay on this host after the removal, protect. */
  readonly guard: Guard;
}

export class FamilyFirewall {
  readonly #family: Family;
  readonly #exec: Exec;
  readonly #nftables: NftTables;
  readonly #main: TableClaim;
  readonly #traffic: TableClaim;
  readonly #iptables: Iptables;

  constructor(exec: Exec, tables: NftTables, family: Family, watch: RulesetWatch | null) {
    this.#family = family;
    this.#exec = exec;
    this.#nftables = tables;
    this.#main = tables.claim(NFT_TABLE, [FAMILY_WORDS[family].ip]);
    this.#traffic = tables.claim(TRAFFIC_TABLE, [FAMILY_WORDS[family].ip]);
    this.#iptables = new Iptables(exec, family, watch);
  }

  /** Throws TsflannelError if nft or iptables does not work. */
  async check(): Promise<void> {
    const checks = [output(this.#exec, ['nft', 'list', 'tables']), this.#iptables.read()];
    // Both tools run at once. If both fail, the failure of nft is reported, whichever came first.
    for (const check of await Promise.allSettled(checks)) if (check.status === 'rejected') throw check.reason;
  }

  /** Reads the rules that ours depend on. Docker's nftables table is skipped if the engine says that it uses iptables. */
  async read(engine: FirewallEngine | null = null): Promise<KernelRules> {
    const asksNftables = engine?.firewallBackend !== 'iptables';
    // Runs the tools in parallel: each takes longer to start than to answer.
    const [tables, docker, opened] = await Promise.all([
      this.#iptables.read(),
      asksNftables ? this.#nftables.list(FAMILY_WORDS[this.#family].ip, DOCKER_TABLE) : null,
      openedByPolicy(this.#exec),
    ]);
    return { tables, docker: parseDockerBridges(docker ?? ''), opened };
  }

  /** Applies the rules of this address family. `turnedOn` is true if it was we who turned forwarding on. */
  async apply(
    config: FirewallConfig,
    family: FirewallFamily,
    turnedOn: boolean,
    memory: FilterMemory,
  ): Promise<FamilyApplied> {
    const present = await this.read(config.engine);
    const needs = engineNeeds(config, family, present, turnedOn);
    const { policy, problems } = needs;
    const nft = await setOrThrow(this.#main, [mainTable(config, family, needs)]);
    const rules = config.forwardRules ? forwardChainRules(family, formerSubnets(config, family)) : null;
    const raw = needs.raw === null ? null : rawChainRules(config, family, needs.raw);
    const iptables = await this.#iptables.apply(present.tables, { rules, raw, policy }, memory);
    const counters = await this.#count(trafficTables(config, family));
    return { wrote: nft || iptables || counters.wrote, problems: [...problems, ...counters.problems] };
  }

  /**
   * Removes all our rules except the guard rules (guard.ts) that this host still needs. `forwards` is true if we turned
   * IP forwarding on and it stays on; otherwise the caller must already have undone our change to forwarding.
   */
  async remove(present: KernelRules, found: FilterFound, forwards: boolean): Promise<FamilyRemoved> {
    const guard = guardThatStays(present, forwards);
    const wrote = [
      await this.#iptables.remove(present.tables, found, forwards),
      await setOrThrow(this.#main, guardTables(this.#family, guard)),
      await setOrThrow(this.#traffic, []),
    ];
    return { wrote: wrote.includes(true), guard };
  }

  /** Applies the traffic table. A failure blocks nothing else: counters only affect how soon a dead path is noticed. */
  async #count(wanted: readonly Table[]): Promise<FamilyApplied> {
    const wrote = await this.#traffic.set(wanted);
    const { error } = this.#traffic;
    if (error !== null && !(error instanceof TsflannelError)) throw error;
    return { wrote, problems: error === null ? [] : [notCounted(error)] };
  }
}

async function setOrThrow(claim: TableClaim, tables: readonly Table[]): Promise<boolean> {
  const wrote = await claim.set(tables);
  if (claim.error !== null) throw claim.error;
  return wrote;
}

function notCounted({ refusal }: TsflannelError): Problem {
  return {
    code: 'traffic-not-counted',
    severity: 'warning',
    text: `The kernel does not count which hosts containers speak with, so a dead path may be used for longer than three seconds: ${refusal.text}`,
    fix: 'Use a kernel with nf_tables from 5.10 on and the nft that belongs to it.',
  };
}

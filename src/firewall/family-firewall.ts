/**
 * Applies and removes the firewall rules of one address family. Our nftables table is written before our iptables
 * chains, so that its drop rules are in place before iptables accepts more. Each call reads the kernel's rules anew.
 */

import { TsflannelError } from '../errors.ts';
import { NAMES_TABLE } from '../names/ruleset.ts';
import type { Family } from '../net/ip.ts';
import type { Problem } from '../observe/status.ts';
import { DOCKER_TABLE, parseDockerBridges } from './docker-bridges.ts';
import { engineNeeds, guardThatStays, type KernelRules } from './engine-needs.ts';
import { type Exec, output } from './exec.ts';
import { type FilterFound, forwardChainRules } from './filter-table.ts';
import { type FirewallConfig, type FirewallEngine, type FirewallFamily, formerSubnets } from './firewall.ts';
import { openedByPolicy } from './firewalld.ts';
import { type Guard, guardRuleset, NFT_TABLE } from './guard.ts';
import { type FilterMemory, Iptables } from './iptables.ts';
import { nftRuleset } from './nft-table.ts';
import { Nftables } from './nftables.ts';
import { rawChainRules } from './raw-table.ts';
import type { RulesetWatch } from './ruleset-watch.ts';
import { TRAFFIC_TABLE, trafficRuleset } from './traffic-table.ts';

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
  readonly #nftables: Nftables;
  readonly #iptables: Iptables;
  /** True once the traffic table is known to be gone. Starts false: an earlier process may have left one. */
  #countsNothing = false;

  constructor(exec: Exec, family: Family, watch: RulesetWatch | null) {
    this.#family = family;
    this.#exec = exec;
    this.#nftables = new Nftables(exec, family, watch);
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
      asksNftables ? this.#nftables.list(DOCKER_TABLE) : '',
      openedByPolicy(this.#exec),
    ]);
    return { tables, docker: parseDockerBridges(docker), opened };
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
    const nft = await this.#nftables.apply(NFT_TABLE, nftRuleset(config, family, needs));
    const rules = config.forwardRules ? forwardChainRules(family, formerSubnets(config, family)) : null;
    const raw = needs.raw === null ? null : rawChainRules(config, family, needs.raw);
    const iptables = await this.#iptables.apply(present.tables, { rules, raw, policy }, memory);
    const counters = await this.#count(trafficRuleset(config, family));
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
      await this.#nftables.apply(NFT_TABLE, guardRuleset(this.#family, guard)),
      await this.#nftables.apply(TRAFFIC_TABLE, ''),
      await this.#nftables.apply(NAMES_TABLE, ''),
    ];
    this.#countsNothing = true;
    return { wrote: wrote.includes(true), guard };
  }

  /** Applies the traffic table. A failure blocks nothing else: counters only affect how soon a dead path is noticed. */
  async #count(wanted: string): Promise<FamilyApplied> {
    if (wanted === '' && this.#countsNothing) return { wrote: false, problems: [] };
    try {
      const wrote = await this.#nftables.apply(TRAFFIC_TABLE, wanted);
      this.#countsNothing = wanted === '';
      return { wrote, problems: [] };
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return { wrote: false, problems: [notCounted(error)] };
    }
  }
}

function notCounted({ refusal }: TsflannelError): Problem {
  return {
    code: 'traffic-not-counted',
    severity: 'warning',
    text: `The kernel does not count which hosts containers speak with, so a dead path may be used for longer than three seconds: ${refusal.text}`,
    fix: 'Use a kernel with nf_tables from 5.10 on and the nft that belongs to it.',
  };
}

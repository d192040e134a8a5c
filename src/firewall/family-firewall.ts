/**
 * The rules of one address family: our nftables table and our part of iptables, in that order, so that what guards
 * stands before what opens; then the table that counts. Looks at the kernel at each call and decides by what it sees.
 */
import { TsflannelError } from '../errors.ts';
import { NAMES_TABLE } from '../names/ruleset.ts';
import { type Family, ipFamily } from '../net/ip.ts';
import { DOCKER_TABLE, parseDockerBridges } from './docker-bridges.ts';
import { engineNeeds, guardThatStays, type Seen } from './engine-needs.ts';
import { type Exec, output } from './exec.ts';
import { FAST_PATH_TABLE, noFastPathRuleset } from './fast-path-tables.ts';
import { type FilterFound, forwardChainRules } from './filter-table.ts';
import {
  type FirewallConfig,
  type FirewallEngine,
  type FirewallFamily,
  type FirewallProblem,
  formerSubnets,
} from './firewall.ts';
import { openedByPolicy } from './firewalld.ts';
import { type Guard, guardRuleset, NFT_TABLE } from './guard.ts';
import { type FilterMemory, Iptables } from './iptables.ts';
import { nftRuleset } from './nft-table.ts';
import { Nftables } from './nftables.ts';
import { rawChainRules } from './raw-table.ts';
import type { RulesetWatch } from './ruleset-watch.ts';
import { TRAFFIC_TABLE, trafficRuleset } from './traffic-table.ts';

export interface FamilyApplied {
  readonly wrote: boolean;
  readonly problems: readonly FirewallProblem[];
}

export interface FamilyRemoved {
  readonly wrote: boolean;
  /** The guard that stays on this host. */
  readonly guard: Guard;
}

export class FamilyFirewall {
  readonly family: Family;
  readonly #exec: Exec;
  readonly #nftables: Nftables;
  readonly #iptables: Iptables;
  /** True once the table that counts is known to be gone; an earlier process may have left one. */
  #countsNothing = false;

  constructor(exec: Exec, family: Family, watch: RulesetWatch | null) {
    this.family = family;
    this.#exec = exec;
    this.#nftables = new Nftables(exec, family, watch);
    this.#iptables = new Iptables(exec, family, watch);
  }

  async check(): Promise<void> {
    await this.#nftables.check();
    await this.#iptables.read();
  }

  /** The rules of others that decide what we have to do. An engine that says it uses iptables has no table in nftables. */
  async look(engine: FirewallEngine | null = null): Promise<Seen> {
    const asksNftables = engine?.firewallBackend !== 'iptables';
    // Runs the tools in parallel: each takes longer to start than to answer.
    const [tables, docker, opened] = await Promise.all([
      this.#iptables.read(),
      asksNftables ? this.#nftables.list(DOCKER_TABLE) : '',
      openedByPolicy(this.#exec),
    ]);
    return { tables, docker: parseDockerBridges(docker), opened };
  }

  /** Applies the rules of this address family. `turnedOn`: this host forwards because of us. */
  async apply(
    config: FirewallConfig,
    family: FirewallFamily,
    turnedOn: boolean,
    memory: FilterMemory,
  ): Promise<FamilyApplied> {
    const seen = await this.look(config.engine);
    const needs = engineNeeds(config, family, seen, turnedOn);
    const { policy, problems } = needs;
    const nft = await this.#nftables.apply(NFT_TABLE, nftRuleset(config, family, needs));
    const rules = config.forwardRules ? forwardChainRules(family, formerSubnets(config, family)) : null;
    const raw = needs.raw === null ? null : rawChainRules(config, family, needs.raw);
    const iptables = await this.#iptables.apply(seen.tables, { rules, raw, policy }, memory);
    const counters = await this.#count(trafficRuleset(config, family));
    return { wrote: nft || iptables || counters.wrote, problems: [...problems, ...counters.problems] };
  }

  /** Leaves nothing of ours but the guard that this host still needs, without an agent. `forwards`: forwarding stays on
   *  because of us; where it does not, it is off by now. */
  async remove(seen: Seen, found: FilterFound, forwards: boolean): Promise<FamilyRemoved> {
    const guard = guardThatStays(seen, forwards);
    const wrote = [
      await this.#removeFastPath(),
      await this.#iptables.remove(seen.tables, found, forwards),
      await this.#nftables.apply(NFT_TABLE, guardRuleset(this.family, guard)),
      await this.#nftables.apply(TRAFFIC_TABLE, ''),
      await this.#nftables.apply(NAMES_TABLE, ''),
    ];
    this.#countsNothing = true;
    return { wrote: wrote.includes(true), guard };
  }

  async #removeFastPath(): Promise<boolean> {
    if ((await this.#nftables.list(FAST_PATH_TABLE[this.family])) === '') return false;
    await output(this.#exec, ['nft', '-f', '-'], noFastPathRuleset(this.family));
    return true;
  }

  /** Applies the counter table. A failure blocks nothing else: counters only affect how soon a dead path is noticed. */
  async #count(wanted: string | null): Promise<FamilyApplied> {
    if (wanted === null && this.#countsNothing) return { wrote: false, problems: [] };
    try {
      const wrote = await this.#nftables.apply(TRAFFIC_TABLE, wanted ?? '');
      this.#countsNothing = wanted === null;
      return { wrote, problems: [] };
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return { wrote: false, problems: [notCounted(error)] };
    }
  }
}

function notCounted({ refusal }: TsflannelError): FirewallProblem {
  return {
    code: 'traffic-not-counted',
    severity: 'warning',
    text: `The kernel does not count which hosts containers speak with, so a dead path may be used for longer than three seconds: ${refusal.text}`,
    fix: 'Use a kernel with nf_tables from 5.10 on and the nft that belongs to it.',
  };
}

export function familyOf({ base }: FirewallFamily): Family {
  return ipFamily(base);
}

/**
 * Applies and removes the firewall rules of one address family. Our nftables table is written before our iptables
 * chains, so that its drop rules are in place before iptables accepts more. Each call rereads the kernel's rules.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { TsflannelError } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, output } from '../../../linux/firewall/exec.ts';
import type { Table } from '../../../linux/firewall/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft-tables.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft-text.ts';
import type { RulesetWatch } from '../../../linux/firewall/ruleset-watch.ts';
import { DOCKER_TABLE, parseDockerBridges } from '../inspection/docker-nftables.ts';
import { bridgesBehindPolicy, missingRules, seeRules } from '../inspection/docker-rules.ts';
import {
  assumedBaseline,
  type HostInterfaces,
  routingZones,
  servesDockerAlone,
  takeBaseline,
  withRoles,
} from '../inspection/routing-zones.ts';
import {
  type FirewallConfig,
  type FirewallEngine,
  type FirewallFamily,
  formerSubnets,
  uplinks,
} from '../rules/config.ts';
import { bridgesLeftOpen, dockerNeeds } from '../rules/docker-needs.ts';
import { ingressFilterTables, NFT_TABLE } from '../rules/ingress-filter.ts';
import {
  type FilterFound,
  forwardChainRules,
  foundAfterRemoval,
  jumpsToDocker,
  type Restriction,
} from '../rules/iptables-filter.ts';
import { rawChainRules } from '../rules/iptables-raw.ts';
import type { KernelRules } from '../rules/kernel-rules.ts';
import { mainTable } from '../rules/main-table.ts';
import { RELAY_TABLE, relayTables } from '../rules/relay-table.ts';
import { routingRules } from '../rules/routing-filter.ts';
import { TRAFFIC_TABLE, trafficTables } from '../rules/traffic-table.ts';
import { openedByPolicy } from './firewalld.ts';
import { type FilterMemory, Iptables } from './iptables.ts';
import type { Observed } from './observed-file.ts';

/** The state of the host in one address family, apart from its rules. */
export interface FamilyHost {
  /** Who has turned forwarding on. `nobody` means that we are about to, for the first time. */
  readonly forwardingBy: 'us' | 'others' | 'nobody';
  readonly interfaces: HostInterfaces;
  readonly observed: Observed;
}

/** The records of one address family in the run directory. */
interface FamilyMemory extends FilterMemory {
  readonly storeObserved: (observed: Observed) => Promise<void>;
}

interface FamilyApplied {
  readonly wrote: boolean;
  readonly problems: readonly Problem[];
}

export interface FamilyRemoved {
  readonly wrote: boolean;
  /** The bridges that the ingress filter still protects after the removal. */
  readonly openBridges: readonly string[];
  /** What a later removal has to restore, if forwarding stays on. */
  readonly found: FilterFound;
}

export class FamilyFirewall {
  readonly #family: Family;
  readonly #exec: Exec;
  readonly #nftables: NftTables;
  readonly #main: TableClaim;
  readonly #traffic: TableClaim;
  readonly #relay: TableClaim;
  readonly #iptables: Iptables;

  constructor(exec: Exec, tables: NftTables, family: Family, watch: RulesetWatch | null) {
    this.#family = family;
    this.#exec = exec;
    this.#nftables = tables;
    this.#main = tables.claim(NFT_TABLE, [FAMILY_WORDS[family].ip]);
    this.#traffic = tables.claim(TRAFFIC_TABLE, [FAMILY_WORDS[family].ip]);
    this.#relay = tables.claim(RELAY_TABLE, [FAMILY_WORDS[family].ip]);
    this.#iptables = new Iptables(exec, family, watch);
  }

  /** Throws TsflannelError if nft or iptables does not work. */
  async check(): Promise<void> {
    const checks = [output(this.#exec, ['nft', 'list', 'tables']), this.#iptables.read()];
    // Both tools run at once. If both fail, the failure of nft is reported, whichever came first.
    for (const check of await Promise.allSettled(checks)) if (check.status === 'rejected') throw check.reason;
  }

  /** Reads the rules that ours depend on. Docker's nftables table is skipped if Docker reports that it uses iptables. */
  async read(engine: FirewallEngine | null = null): Promise<KernelRules> {
    const readsNftables = engine?.firewallBackend !== 'iptables';
    // Runs the tools in parallel: each takes longer to start than to run.
    const [tables, docker, opened] = await Promise.all([
      this.#iptables.read(),
      readsNftables ? this.#nftables.list(FAMILY_WORDS[this.#family].ip, DOCKER_TABLE) : null,
      openedByPolicy(this.#exec),
    ]);
    return { tables, docker: parseDockerBridges(docker ?? ''), opened };
  }

  /** Applies the rules of this address family. */
  async apply(
    config: FirewallConfig,
    family: FirewallFamily,
    host: FamilyHost,
    memory: FamilyMemory,
  ): Promise<FamilyApplied> {
    const { engine } = config;
    const present = await this.read(engine);
    const observed = observe(config, family, host, present);
    await memory.storeObserved(observed);
    const needs = dockerNeeds(config, family, present, host.forwardingBy !== 'others');
    const problems = [...needs.problems, ...missingRules(observed.docker, engine, present)];
    const nft = await setOrThrow(this.#main, [mainTable(config, family, needs)]);
    const rules = config.forwardRules ? forwardChainRules(family, formerSubnets(config, family)) : null;
    const raw = needs.raw === null ? null : rawChainRules(config, family, needs.raw);
    const dockerBridges = bridgesBehindPolicy(observed.docker, engine, present);
    const routing =
      observed.baseline &&
      routingRules(routingZones(host.interfaces, present.tables, observed.baseline, dockerBridges));
    const iptables = await this.#iptables.apply(present.tables, { rules, raw, routing }, memory);
    const relay = await setOrReport(this.#relay, relayTables(family), 'relay-rules-failed');
    const counters = await setOrReport(this.#traffic, trafficTables(config, family), 'traffic-not-counted');
    return {
      wrote: nft || iptables || relay.wrote || counters.wrote,
      problems: [...problems, ...relay.problems, ...counters.problems],
    };
  }

  /**
   * Removes all our rules except those that this host still needs: the ingress filter, and a restriction of
   * forwarding if `observed` has a baseline. Without one, the caller must already have undone our change to forwarding.
   */
  async remove(
    present: KernelRules,
    found: FilterFound,
    interfaces: HostInterfaces,
    observed: Observed,
  ): Promise<FamilyRemoved> {
    const openBridges = bridgesLeftOpen(present);
    const restriction = restrictionThatStays(interfaces, observed, present);
    const wrote = [
      await setOrThrow(this.#relay, []),
      await this.#iptables.remove(present.tables, found, restriction),
      await setOrThrow(this.#main, ingressFilterTables(this.#family, openBridges)),
      await setOrThrow(this.#traffic, []),
    ];
    return {
      wrote: wrote.includes(true),
      openBridges,
      found: foundAfterRemoval(present.tables.filter, found, restriction),
    };
  }
}

/** Applies a table that this host's containers can do without, so a failure is reported and blocks nothing else. */
async function setOrReport(
  claim: TableClaim,
  wanted: readonly Table[],
  code: 'relay-rules-failed' | 'traffic-not-counted',
): Promise<FamilyApplied> {
  const wrote = await claim.set(wanted);
  const { error } = claim;
  if (error !== null && !(error instanceof TsflannelError)) throw error;
  return { wrote, problems: error === null ? [] : [problem(code, { reason: error.refusal.text })] };
}

/** Brings the observations of this host up to date. */
function observe(
  config: FirewallConfig,
  family: FirewallFamily,
  host: FamilyHost,
  present: KernelRules,
): Observed {
  const { forwardingBy, interfaces, observed } = host;
  const docker = seeRules(observed.docker, config.engine, present);
  if (forwardingBy === 'others') return { baseline: null, docker };
  const baseline =
    forwardingBy === 'nobody'
      ? takeBaseline(interfaces, present.tables)
      : (observed.baseline ?? assumedBaseline(interfaces));
  const ofContainers = [family.bridge, ...(config.engine?.networks.map(({ device }) => device) ?? [])];
  const bridges = interfaces.links
    .filter(({ name, kind }) => kind === 'bridge' && ofContainers.includes(name))
    .map(({ name }) => name);
  return { baseline: withRoles(baseline, uplinks(config, family), bridges), docker };
}

/** A host with nothing but Docker is left as Docker alone would have left it. Any other keeps the routing filter. */
function restrictionThatStays(
  interfaces: HostInterfaces,
  { baseline, docker }: Observed,
  present: KernelRules,
): Restriction {
  if (baseline === null) return null;
  const { tables } = present;
  const zones = routingZones(interfaces, tables, baseline, bridgesBehindPolicy(docker, null, present));
  return jumpsToDocker(tables.filter) && servesDockerAlone(zones, tables, baseline)
    ? 'policy'
    : routingRules(zones);
}

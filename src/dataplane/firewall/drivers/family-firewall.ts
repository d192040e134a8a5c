/**
 * Applies and removes the firewall rules of one address family. Our nftables table is written before our iptables
 * chains, so that its drop rules are in place before iptables accepts more, and without that table iptables accepts
 * nothing. Each call rereads the kernel's rules.
 */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import type { BridgeRange } from '../../../lib/net/bridges.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { type Exec, LIST_TABLES, output } from '../../../linux/firewall/exec.ts';
import type { Table } from '../../../linux/firewall/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../../linux/firewall/nft-tables.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft-text.ts';
import type { RuleChanges } from '../../../linux/firewall/ruleset-watch.ts';
import { isInUserNamespace } from '../../../linux/proc/capabilities.ts';
import { admittedClients } from '../inspection/admitted-clients.ts';
import { awaitedPodBridges, cniZones, podBridges } from '../inspection/cni-zones.ts';
import { assumeDockerBridges, DOCKER_TABLE, parseDockerBridges } from '../inspection/docker-nftables.ts';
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
  familyOf,
  formerSubnets,
  uplinks,
} from '../rules/config.ts';
import { bridgesLeftOpen, type DockerNeeds, dockerNeeds } from '../rules/foreign/docker-needs.ts';
import { type DockerBridges, type KernelRules, NO_RULES } from '../rules/foreign/kernel-rules.ts';
import { withCniAccepts } from '../rules/iptables/cni-accepts.ts';
import {
  type FilterFound,
  forwardChainRules,
  foundAfterRemoval,
  jumpsToDocker,
  podChain,
  type Restriction,
} from '../rules/iptables/iptables-filter.ts';
import { rawRules } from '../rules/iptables/iptables-raw.ts';
import { routingRules } from '../rules/iptables/routing-filter.ts';
import { ingressFilterTables, NFT_TABLE } from '../rules/main/ingress-filter.ts';
import { mainTable } from '../rules/main/main-table.ts';
import { RELAY_TABLE, relayTables } from '../rules/relay-table.ts';
import { TRAFFIC_TABLE, trafficTables } from '../rules/traffic-table.ts';
import { type Variant, variantsOf, withCheckedSources, withNetworks } from '../rules/variants.ts';
import { type Failures, refusalOf } from './failures.ts';
import { openedByPolicy } from './firewalld.ts';
import { FlannelKeeper } from './flannel-keeper.ts';
import { type FilterMemory, Iptables, type IptablesWanted } from './iptables.ts';
import type { Observed } from './observed-file.ts';
import { isWorking, ProtectingTable } from './protecting-table.ts';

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

interface Applied {
  readonly wrote: boolean;
  readonly problems: readonly Problem[];
}

export interface FamilyApplied extends Applied {
  /** False if the main table is missing, so that nothing checks who sends. */
  readonly isFiltered: boolean;
  /** Whether the rules are in place that have to come before forwarding is turned on. */
  readonly mayForward: boolean;
  /** The failure that keeps further named networks from working; null if there is none. */
  readonly obstacle: Problem | null;
  /** The iptables tool whose rules were rewritten although the same were wanted before; null if none was. */
  readonly repairedTool: string | null;
  readonly podBridges: readonly BridgeRange[];
}

interface MainState extends Pick<FamilyApplied, 'wrote' | 'obstacle'> {
  /** The configuration whose senders the table checks, so that iptables may accept them; null if the table is missing. */
  readonly checked: FirewallConfig | null;
}

interface IptablesState extends Pick<FamilyApplied, 'wrote' | 'obstacle'> {
  /** Whether the table `filter` has our rules. */
  readonly hasFilter: boolean;
}

export interface FamilyRemoved {
  readonly wrote: boolean;
  /** The bridges that the ingress filter still protects after the removal. */
  readonly openBridges: readonly string[];
  /** What a later removal has to restore, if forwarding stays on. */
  readonly found: FilterFound;
}

export class FamilyFirewall {
  readonly flannel: FlannelKeeper;
  readonly #family: Family;
  readonly #exec: Exec;
  readonly #nftables: NftTables;
  readonly #main: ProtectingTable;
  readonly #traffic: TableClaim;
  readonly #relay: TableClaim;
  readonly #iptables: Iptables;
  /** Stands in while the rules cannot be read. */
  #lastRead: KernelRules | null = null;
  #lastWanted: IptablesWanted | null = null;
  #lastRawAccepts: DockerNeeds['raw'] = null;

  constructor(exec: Exec, tables: NftTables, family: Family, watch: RuleChanges | null) {
    this.#family = family;
    this.#exec = exec;
    this.#nftables = tables;
    this.#main = new ProtectingTable(tables, FAMILY_WORDS[family].ip, NFT_TABLE);
    this.#traffic = tables.claim(TRAFFIC_TABLE, [FAMILY_WORDS[family].ip]);
    this.#relay = tables.claim(RELAY_TABLE, [FAMILY_WORDS[family].ip]);
    this.flannel = new FlannelKeeper(exec, family, watch);
    this.#iptables = new Iptables(exec, family, watch);
  }

  /** Throws TsflannelError if nft or iptables does not work. */
  async check(): Promise<void> {
    const checks = [output(this.#exec, LIST_TABLES), this.#iptables.read()];
    // Both tools run at once. If both fail, the failure of nft is reported, whichever came first.
    for (const check of await Promise.allSettled(checks)) if (check.status === 'rejected') throw check.reason;
  }

  /** Whether the kernel has a main table that checks who sends. */
  async hasMainTable(): Promise<boolean> {
    return isWorking(await this.#main.claim.inspect());
  }

  /** Reads the rules that ours depend on. Docker's nftables table is skipped if Docker reports that it uses iptables. */
  async read(engine: FirewallEngine | null = null): Promise<KernelRules> {
    const readsNftables = engine?.firewallBackend !== 'iptables';
    // Runs the tools in parallel: each takes longer to start than to run.
    const [tables, docker, opened] = await Promise.all([
      this.#iptables.read(),
      readsNftables ? this.#readDockerBridges() : null,
      openedByPolicy(this.#exec),
    ]);
    return { tables, docker, opened };
  }

  async #readDockerBridges(): Promise<DockerBridges | null> {
    const { ip } = FAMILY_WORDS[this.#family];
    const table = await this.#nftables.list(ip, DOCKER_TABLE);
    if (table !== '') return parseDockerBridges(table ?? '');
    // An nft that crashes on the table's sets still lists the names of its chains.
    const chainList = await output(this.#exec, ['nft', 'list', 'chains', ip]);
    return assumeDockerBridges(chainList, this.#lastRead?.docker?.acceptMark ?? null);
  }

  /** Applies the rules of this address family, as far as the tools and the kernel accept them. */
  async apply(
    config: FirewallConfig,
    host: FamilyHost,
    memory: FamilyMemory,
    failures: Failures,
  ): Promise<FamilyApplied> {
    const { engine } = config;
    const family = this.#partOf(config);
    const unreadable = (error: unknown): IptablesState => ({
      wrote: false,
      hasFilter: false,
      obstacle: failures.add(
        `Cannot read this host's IPv${this.#family} rules, so those in iptables are not updated`,
        error,
      ),
    });
    const present = await this.read(engine).catch(unreadable);
    const isRead = 'tables' in present;
    if (isRead) this.#lastRead = present;
    const known = this.#lastRead ?? NO_RULES;
    const observed = isRead ? observe(config, family, host, present) : host.observed;
    await memory.storeObserved(observed);
    const pods = podBridges(config, family, host.interfaces, known);
    const ingress = dockerNeeds(config, family, known, host.forwardingBy !== 'others' || known === NO_RULES);
    const clientFacts = {
      config,
      family,
      rules: known,
      seen: observed.docker,
      ingress,
      hasPods: pods.length > 0,
    };
    const needs = { ...ingress, admittedClients: admittedClients(clientFacts) };
    // These come first, because the next two steps remove the rules that they replace.
    const wroteFlannel = isRead && (await this.flannel.apply(present.tables, config, family, failures));
    const main = await this.#applyMain(config, needs, known, failures);
    // Without any masquerading, the first container of a host turns the ingress filter on, which is no repair.
    const followsDocker = (needs.raw === 'anybody') !== (this.#lastRawAccepts === 'anybody');
    this.#lastRawAccepts = needs.raw;
    const dockerBridges = bridgesBehindPolicy(observed.docker, engine, known);
    const routing =
      observed.baseline &&
      routingRules(routingZones(host.interfaces, known.tables, observed.baseline, dockerBridges));
    const rulesFor = (checked: FirewallConfig | null): IptablesWanted => ({
      ...this.#accepts(checked, needs, [...pods, ...awaitedPodBridges(config, family, host.interfaces)]),
      routing: withCniAccepts(
        routing,
        checked === null || checked.flannelRules ? null : cniZones(checked, family, host.interfaces, known),
      ),
    });
    const whole = rulesFor(main.checked);
    const wanted: typeof rulesFor = (checked) => (checked === main.checked ? whole : rulesFor(checked));
    const iptables = isRead
      ? await this.#applyIptables(present.tables, main.checked, wanted, memory, failures).catch(unreadable)
      : present;
    const wantedBefore = this.#lastWanted;
    this.#lastWanted = whole;
    const isRepair = (iptables.wrote || wroteFlannel) && isDeepStrictEqual(this.#lastWanted, wantedBefore);
    const relay = await setOrReport(this.#relay, relayTables(family), 'relay-rules-failed');
    const counters = await setOrReport(this.#traffic, trafficTables(config, family), 'traffic-not-counted');
    return {
      wrote:
        wroteFlannel || (main.wrote && !followsDocker) || iptables.wrote || relay.wrote || counters.wrote,
      problems: [
        ...needs.problems,
        ...(isRead ? missingRules(observed.docker, engine, present) : []),
        ...relay.problems,
        ...counters.problems,
      ],
      isFiltered: main.checked !== null,
      mayForward: main.checked !== null && iptables.hasFilter,
      obstacle: main.obstacle ?? iptables.obstacle,
      repairedTool: isRepair ? known.tables.tool : null,
      podBridges: pods,
    };
  }

  async #applyMain(
    config: FirewallConfig,
    needs: DockerNeeds,
    present: KernelRules,
    failures: Failures,
  ): Promise<MainState> {
    const forbidsRewriting = isInUserNamespace();
    const { wrote, variant, error } = await this.#main.set<Variant>(
      variantsOf(config),
      (each) => [mainTable(each.config, this.#partOf(each.config), { ...needs, forbidsRewriting })],
      ingressFilterTables(this.#family, bridgesLeftOpen(present)),
    );
    if (typeof variant === 'object') {
      if (variant.effect !== undefined) failures.add(variant.effect, error);
      return { wrote, checked: variant.config, obstacle: null };
    }
    const rules = `the IPv${this.#family} rules of the container network (nftables table ${NFT_TABLE})`;
    if (variant === 'closed') {
      const effect = `Cannot install ${rules}, so containers here are closed to other hosts`;
      return { wrote, checked: null, obstacle: failures.add(effect, error) };
    }
    const effect = `Cannot update ${rules}, so the earlier ones stay and new hosts cannot reach containers here`;
    const earlier = await this.#main.claim.inspect();
    const checked = withCheckedSources(config, earlier.elements('tsf-allowed-sources'));
    return { wrote, checked, obstacle: failures.add(effect, error) };
  }

  /** The rules by which iptables accepts what our nftables tables have checked. */
  #accepts(
    checked: FirewallConfig | null,
    needs: DockerNeeds,
    pods: readonly BridgeRange[],
  ): Omit<IptablesWanted, 'routing'> {
    if (checked === null || checked.flannelRules) return { rules: null, raw: null };
    const family = this.#partOf(checked);
    const former = formerSubnets(checked, family);
    return {
      rules: checked.forwardRules ? forwardChainRules(family, former, pods) : null,
      pods: checked.forwardRules ? podChain(family, former, pods) : null,
      raw: needs.raw === null ? null : rawRules(checked, family, needs.raw),
      transit: checked.forwardRules ? family.transit : undefined,
    };
  }

  async #applyIptables(
    tables: KernelRules['tables'],
    checked: FirewallConfig | null,
    wanted: (checked: FirewallConfig | null) => IptablesWanted,
    memory: FilterMemory,
    failures: Failures,
  ): Promise<IptablesState> {
    const whole = await this.#iptables.apply(tables, wanted(checked), memory);
    let last = whole;
    // Only named networks need the match for marks, which a kernel may lack.
    if (whole.errors.has('filter') && checked !== null && this.#partOf(checked).named?.local.length) {
      const reduced = { ...wanted(checked), rules: wanted(withNetworks(checked, [])).rules };
      last = await this.#iptables.apply(await this.#iptables.read(), reduced, memory);
    }
    const [obstacle = null] = [...whole.errors].map(([table, error]) => {
      const feature = last.errors.has(table) ? 'the container network' : 'named networks';
      const rules = `the rules of ${feature} in the table ${table} of ${tables.tool}`;
      return failures.add(`Cannot install ${rules}, so Docker may drop traffic from other hosts`, error);
    });
    return { wrote: whole.wrote || last.wrote, hasFilter: !last.errors.has('filter'), obstacle };
  }

  #partOf({ families }: FirewallConfig): FirewallFamily {
    const family = families.find((one) => familyOf(one) === this.#family);
    if (family === undefined) throw new TypeError(`the network has no IPv${this.#family}`);
    return family;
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
      await setOrThrow(this.#main.claim, ingressFilterTables(this.#family, openBridges)),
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
): Promise<Applied> {
  const wrote = await claim.set(wanted);
  const { error } = claim;
  return { wrote, problems: error === null ? [] : [problem(code, { reason: refusalOf(error).text })] };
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
  // The tunnel for forwarded ports has its own filter, and must leave no rule behind.
  const notLans = bridges.concat(family.transit?.device ?? []);
  return { baseline: withRoles(baseline, uplinks(config, family), notLans), docker };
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

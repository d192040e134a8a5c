/**
 * The firewall of this host: the rules of both address families, and the sysctls. Forwarding is turned on
 * only after the rules that restrict it are in place, and off before they are removed. The current state is
 * always read from the kernel, and the state before our changes is kept in found.json. With a RulesetWatch,
 * no tool is started while no rule changes. A feature that fails is tried again later. Calls are queued.
 */

import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { serial } from '../../lib/async/serial.ts';
import { Worker } from '../../lib/async/worker.ts';
import { RecentRepairs } from '../../lib/collections/recent-repairs.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip } from '../../lib/net/ip.ts';
import type { Link } from '../../lib/net/link.ts';
import { type Exec, exec } from '../../linux/firewall/exec.ts';
import type { IptablesLack } from '../../linux/firewall/iptables/iptables-text.ts';
import { NftTables } from '../../linux/firewall/nft/nft-tables.ts';
import { withOldVerdictMaps } from '../../linux/firewall/nft/old-verdict-maps.ts';
import { scopingExec } from '../../linux/firewall/nft/scoped-writes.ts';
import { combine, type Outcome, updatedIf } from '../../linux/firewall/outcome.ts';
import { RulesReader } from '../../linux/firewall/read/rules-reader.ts';
import { retryPauseMs } from '../../linux/firewall/retry-pause.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import type { NftablesCounters } from '../../linux/netlink/firewall/nftables.ts';
import { procSysctls, type Sysctls } from '../../linux/proc/sysctl.ts';
import { broadcastArp } from '../../linux/sockets/arp.ts';
import { AlsoShared } from './drivers/also-shared.ts';
import { Failures } from './drivers/failures.ts';
import { FamilyDrivers } from './drivers/family-drivers.ts';
import { ForeignCheck, type RouteLookup } from './drivers/foreign-check.ts';
import { Isolation } from './drivers/isolation.ts';
import { KernelSettings } from './drivers/kernel-settings.ts';
import { Records } from './drivers/records.ts';
import { environmentOf } from './drivers/restrictions.ts';
import { SubnetFilter } from './drivers/subnet-filter.ts';
import { readCarried, readRelayedBytes } from './drivers/traffic-counters.ts';
import type { Firewall, FirewallRemains, Inherited, NetworkNeeds, Protection } from './firewall.ts';
import { routedLinks } from './inspection/cni-links.ts';
import type { Ruleset } from './inspection/evaluator.ts';
import type { HostInterfaces } from './inspection/routing-zones.ts';
import { Removal } from './removal.ts';
import { findForeignBridges } from './rules/common/bridged-frames.ts';
import { type FirewallConfig, familyOf, localNetworks } from './rules/config.ts';
import type { Departures } from './rules/departure-filter.ts';
import type { DockerBridges } from './rules/foreign/kernel-rules.ts';
import type { OtherInterface } from './rules/main/also-shared.ts';
import { findLocalBridges } from './rules/main/local-bridges.ts';
import { restrictedNetworks } from './rules/restricted/restriction-tables.ts';
import { withNetworks } from './rules/variants.ts';
import { distinct, NO_RESULT, RulesPass, type RulesResult } from './rules-pass.ts';
import type { BootFilters } from './standby/boot-filters.ts';

/** The most rounds of one `apply`. Rules that another program keeps undoing wait for the next `apply`. */
const ROUNDS_MAX = 3;
/**
 * How long the firewall rules must be unchanged before we look for foreign rules that drop our packets. A
 * reload of firewalld briefly drops everything, which would be a false alarm.
 */
const STABLE_MS = 2_000;
/**
 * The longest wait for the rules to stop changing. A drop found in changing rules is confirmed after another
 * `STABLE_MS`.
 */
const UNCHECKED_MS_MAX = 5_000;

interface HostFirewallOptions {
  /** The path of found.json. observed.json is kept beside it. */
  readonly foundFile: string;
  /** True if another agent programs this kernel, so that this agent must leave the tables alone. */
  readonly isPassive?: (() => boolean) | undefined;
  /** Detects changes to firewall rules. If null, every `apply` runs the tools to read the rules. */
  readonly watch: RuleChanges | null;
  /** Whether to remove the rules that flannel left, once ours are in place. */
  readonly adoptsFlannel?: boolean;
  /** Reads how many packets have left for each peer. Null if `carried` is never called. */
  readonly counters: Pick<NftablesCounters, 'read'> | null;
  /** Reads the interfaces of this host. */
  readonly interfaces: () => Promise<HostInterfaces>;
  /** Looks up the route to an address. Without it, the pods' outbound connections are not checked. */
  readonly lookup?: RouteLookup;
  /** Reads the DNS servers that containers get. */
  readonly resolvers?: () => readonly Ip[];
  /** The drop-ins for the next boot. Left out on a host where systemd does not start the runtime. */
  readonly bootFilters?: BootFilters | null;
  /** Whether to keep the departure filter's drop-in until `remove`, as the agent of a member does. */
  readonly filtersDepartures?: boolean;
  /** Runs the tools; by default each as a new process in this network namespace. */
  readonly exec?: Exec;
  /** Reads the rules of other programs; by default with `exec` and `watch`. */
  readonly reader?: RulesReader;
  readonly sysctls?: Sysctls;
  readonly broadcastArp?: typeof broadcastArp;
}

/** The inputs from which the wanted rules are computed, besides the rules of other programs. */
interface Input {
  readonly config: FirewallConfig;
  readonly links: readonly Pick<Link, 'name' | 'master'>[];
  /** The subnets of each interface, by which the gateway filter tells containers from clients. */
  readonly ranges: readonly (readonly Cidr[])[];
}

/** A pass that found nothing to repair. The rules are not read again until they or the input change. */
interface Settled {
  /** The fingerprint of the firewall rules, from `RulesetWatch.hostState()`. */
  readonly state: string;
  readonly sinceMs: number;
  /** When the features that have failed are tried again; infinite if none has. */
  readonly retryAtMs: number;
}

export class HostFirewall implements Firewall {
  /** Maintains tsflannel's nftables tables, including the tables of features other than the firewall. */
  readonly tables: NftTables;
  /** A second `NftTables`, for tables whose changes must not wait for changes to `tables`. */
  readonly urgentTables: NftTables;
  /** Reads the rules of other programs. The agent's other parts share it, and so its cache. */
  readonly reader: RulesReader;
  readonly #foreignCheck: ForeignCheck;
  readonly #settings: KernelSettings;
  readonly #watch: RuleChanges | null;
  readonly #families: Readonly<Record<Family, FamilyDrivers>>;
  readonly #isolation: Isolation;
  readonly #counters: Pick<NftablesCounters, 'read'> | null;
  readonly #interfaces: HostFirewallOptions['interfaces'];
  readonly #resolvers: () => readonly Ip[];
  readonly #pass: RulesPass;
  readonly #removal: Removal;
  /** The result of the last pass that has read the rules. */
  #rules: RulesResult = NO_RESULT;
  /** How many passes in a row had a failure, which sets the pause before the next try. */
  #failedPasses = 0;
  /** The failures of the steps that run in every pass. */
  #otherFailures: readonly Problem[] = [];
  #settled: Settled | null = null;
  /** The settled state in which foreign rules were last checked, so that each state is checked once. */
  #foreignChecked: Settled | null = null;
  #foreignChecker: Worker | null = null;
  /** The input of the last `apply`; null before the first, and after `remove`. */
  #input: Input | null = null;
  /**
   * The reports of changes that wait for the running `apply`; null while none runs. Its last round often covers those
   * changes, above all its own writes, and no other `apply` could begin sooner.
   */
  #deferredReports: Set<() => void> | null = null;
  readonly #alsoShared = new AlsoShared((family) => this.#families[family].main.claim);
  readonly #iptablesRepairs = new RecentRepairs();
  readonly #enqueue = serial();

  constructor(options: HostFirewallOptions) {
    const { watch, bootFilters = null, filtersDepartures = false } = options;
    const run = withOldVerdictMaps(scopingExec(options.exec ?? exec, watch));
    const reader = options.reader ?? new RulesReader(run, watch);
    const tables = new NftTables(run, watch, options.isPassive);
    this.tables = tables;
    this.urgentTables = new NftTables(run, watch, options.isPassive);

    const sysctls = options.sysctls ?? procSysctls;
    const lookup = options.lookup ?? (async () => null);
    this.reader = reader;
    this.#foreignCheck = new ForeignCheck(reader, sysctls, lookup);
    const records = new Records(options.foundFile, sysctls);
    this.#settings = new KernelSettings(sysctls, records);
    this.#watch = watch;
    this.#counters = options.counters;
    this.#interfaces = options.interfaces;
    this.#resolvers = options.resolvers ?? (() => []);

    this.#isolation = new Isolation(tables, { sysctls, broadcastArp: options.broadcastArp ?? broadcastArp });
    this.#families = {
      4: new FamilyDrivers(run, tables, reader, 4),
      6: new FamilyDrivers(run, tables, reader, 6),
    };
    const subnetFilter = new SubnetFilter(this.#families, bootFilters);
    const parts = {
      families: this.#families,
      isolation: this.#isolation,
      subnetFilter,
      records,
      sysctls,
      bootFilters,
      filtersDepartures,
    };
    this.#removal = new Removal({ ...parts, tables, interfaces: options.interfaces });
    this.#pass = new RulesPass({
      ...parts,
      exec: run,
      reader,
      removal: this.#removal,
      adoptsFlannel: options.adoptsFlannel === true,
    });
  }

  get problems(): readonly Problem[] {
    return [
      ...this.protection.failures,
      ...this.#rules.problems,
      ...this.#isolation.problems,
      ...distinct(this.#foreignCheck.problems),
      ...this.#contestedProblems,
    ];
  }

  get iptablesLacks(): IptablesLack | undefined {
    const [ipv4, ipv6] = FAMILIES.map((f) => this.#families[f].lastRead.tables.lacks);
    const hasIpv4 = this.#config?.families.some((family) => familyOf(family) === 4);
    // Report IPv4's result for the whole host. But missing modules count in either family, because the CNI
    // configuration depends on them.
    if (ipv6 === 'modules') return ipv6;
    return ipv4 ?? (hasIpv4 ? undefined : ipv6);
  }

  get dockerBridges(): DockerBridges | null {
    return this.#families[4].lastRead.docker;
  }

  get protection(): Protection {
    const failures = [...this.#rules.protection.failures, ...this.#otherFailures];
    return {
      ...this.#rules.protection,
      failures,
      retryAtMs: this.#settled?.retryAtMs ?? Number.POSITIVE_INFINITY,
    };
  }

  check(): Promise<void> {
    return this.#enqueue(() => this.#families[4].check());
  }

  inherit(families: readonly Family[], networks: readonly NetworkNeeds[]): Promise<Inherited> {
    return this.#enqueue(async () => {
      await this.#alsoShared.inherit();
      const unfiltered: Family[] = [];
      for (const f of families) if (!(await this.#families[f].hasMainTable())) unfiltered.push(f);
      const mayHaveNetworks = networks.length > 0 && (await this.#families[4].hasMainTable());
      return { unfiltered, bridges: mayHaveNetworks ? await this.#isolation.inherit(networks) : [] };
    });
  }

  apply(config: FirewallConfig): Promise<Outcome> {
    return this.#enqueue(async () => {
      const reports = new Set<() => void>();
      this.#deferredReports = reports;
      try {
        return await this.#apply(config);
      } finally {
        this.#deferredReports = null;
        for (const report of reports) report();
      }
    });
  }

  permit(interfaces: readonly OtherInterface[]): Promise<void> {
    return this.#alsoShared.set(interfaces);
  }

  carried(): ReadonlyMap<Cidr, bigint> | null {
    if (this.#counters === null || !this.#config?.counted.length) return null;
    return readCarried(this.#counters, this.#config);
  }

  relayedBytes(): number | null {
    return this.#counters && this.#config && readRelayedBytes(this.#counters, this.#config);
  }

  onChange(listener: () => void): () => void {
    const watch = this.#watch;
    if (watch === null) return () => undefined;
    const report = (): void => {
      // Report every change until a pass has found nothing to repair, because the change may have come after
      // the last read.
      if (watch.takeSettingChange() || watch.hostState() !== this.#settled?.state) listener();
    };
    const unsubscribe = watch.onChange(() => {
      if (this.#deferredReports === null) report();
      else this.#deferredReports.add(report);
    });
    return () => {
      unsubscribe();
      this.#deferredReports?.delete(report);
    };
  }

  readForeignRules(family: Family): Promise<Ruleset> {
    return this.#enqueue(() => this.reader.read(family));
  }

  checkedRules(family: Family): Ruleset | null {
    return this.#foreignCheck.checkedRules(family);
  }

  /**
   * Starts a background check for foreign drops, which runs even while the rules keep changing. Close the
   * result to stop it.
   */
  keepChecked(onError: (error: unknown) => void): { close(): Promise<void> } {
    this.#foreignChecker = new Worker({ run: () => this.#enqueue(() => this.#checkForeignRules()), onError });
    return this.#foreignChecker;
  }

  async recheck(): Promise<boolean> {
    // Do not run the confirming check early: it could see the same half-finished reload, and confirm a false
    // alarm.
    if (!this.#foreignCheck.hasUnconfirmed) await this.#foreignChecker?.finish();
    return !this.#foreignCheck.hasUnconfirmed;
  }

  remove(keepsTunnelClosed = false): Promise<FirewallRemains> {
    return this.#enqueue(() => this.#remove(keepsTunnelClosed));
  }

  /** Installs the departure filter, which a later `remove` keeps. Throws TsflannelError. */
  filterDepartures(departures: Departures): Promise<void> {
    return this.#enqueue(() => this.#removal.filterDepartures(departures));
  }

  get #config(): FirewallConfig | null {
    return this.#input?.config ?? null;
  }

  get #contestedProblems(): readonly Problem[] {
    const tables = [...this.tables.contested, ...this.urgentTables.contested];
    const places = [
      ...tables.map((table) => `nftables table ${table}`),
      ...this.#iptablesRepairs.contested.map((tool) => `chains in ${tool}`),
    ];
    const isConstant =
      this.tables.isConstantlyRepaired ||
      this.urgentTables.isConstantlyRepaired ||
      this.#iptablesRepairs.isConstant;
    return places.length === 0 ? [] : [problem('firewall-contested', { places, isConstant })];
  }

  async #apply(given: FirewallConfig): Promise<Outcome> {
    const interfaces = await this.#interfaces();
    const config = this.#withHostFacts(given, interfaces);
    const input = {
      config,
      links: interfaces.links.map(({ name, master }) => ({ name, master })),
      ranges: routedLinks(interfaces).map(({ ranges }) => ranges),
    };
    const isSameInput = isDeepStrictEqual(input, this.#input);
    if (!isSameInput) this.#settled = null;
    for (const f of FAMILIES) if (await this.#families[f].flannel.hasUnseenChange()) this.#settled = null;
    this.#input = input;

    const failures = new Failures();
    const { outcome, repairedTools } = await this.#converge(config, interfaces, failures);
    await failures.attempt('Cannot check br_netfilter', async () => {
      await this.#foreignCheck.checkSettings();
      return 'unchanged';
    });
    this.#otherFailures = failures.problems;

    // After a change of the input, report a repair as an update: Docker inserts rules ahead of tsflannel's whenever
    // it creates a bridge, which is no damage.
    if (!isSameInput) return updatedIf(outcome !== 'unchanged');
    this.#iptablesRepairs.note(repairedTools);
    return outcome;
  }

  /** Applies the rules and the sysctls until a round finds nothing to change. */
  async #converge(
    config: FirewallConfig,
    interfaces: HostInterfaces,
    failures: Failures,
  ): Promise<Pick<RulesResult, 'outcome' | 'repairedTools'>> {
    const outcomes: Outcome[] = [];
    const repairedTools = new Set<string>();

    for (let round = 0; round < ROUNDS_MAX; round++) {
      // The fingerprint is taken first, so that a change during the read shows as a new fingerprint.
      const state = this.#watch?.hostState() ?? null;
      this.#watch?.takeSettingChange();
      const settled = this.#settled;
      const isSettled = settled?.state === state && performance.now() < settled.retryAtMs;

      if (!isSettled) {
        this.#foreignChecker?.wake(UNCHECKED_MS_MAX);
        this.#rules = await this.#pass.run(config, interfaces, this.#rules.openNetworks);
        for (const tool of this.#rules.repairedTools) repairedTools.add(tool);
        await this.#settings.restoreUnneeded(config);
      }
      const sysctls = await this.#applySysctls(config, interfaces, failures);
      const outcome = isSettled ? sysctls : combine(this.#rules.outcome, sysctls);
      outcomes.push(outcome);

      if (state === null) break;
      if (outcome !== 'unchanged') continue;
      if (!isSettled) this.#settle(state);
      else if (isStable(settled)) await this.#checkForeignRules();
      break;
    }
    return { outcome: combine(...outcomes), repairedTools: [...repairedTools] };
  }

  #withHostFacts(given: FirewallConfig, interfaces: HostInterfaces): FirewallConfig {
    const config = {
      ...given,
      foreignBridges: findForeignBridges(given, interfaces.links),
      localBridges: findLocalBridges(given, interfaces.links),
    };
    if (!restrictedNetworks(given).some(({ egress }) => egress === 'internet')) return config;
    const memberIps = given.families.flatMap((family) => family.memberIps);
    return { ...config, environment: environmentOf(interfaces, memberIps, this.#resolvers()) };
  }

  #settle(state: string): void {
    this.#failedPasses = this.#rules.protection.failures.length === 0 ? 0 : this.#failedPasses + 1;
    const pauseMs = this.#failedPasses === 0 ? Number.POSITIVE_INFINITY : retryPauseMs(this.#failedPasses);
    this.#settled = { state, sinceMs: performance.now(), retryAtMs: performance.now() + pauseMs };
  }

  /** Looks for foreign rules that drop our packets, once for each stable state of the rules. */
  async #checkForeignRules(): Promise<void> {
    const settled = this.#settled;
    const areChanging = settled === null || settled.state !== this.#watch?.hostState() || !isStable(settled);
    if (this.#config === null || (!areChanging && settled === this.#foreignChecked)) return;

    await this.#foreignCheck.checkRules(this.#config, this.#rules.podBridges, areChanging);
    this.#foreignChecked = areChanging ? null : settled;
    if (this.#foreignCheck.hasUnconfirmed) this.#foreignChecker?.wake(STABLE_MS);
  }

  async #applySysctls(
    config: FirewallConfig,
    interfaces: HostInterfaces,
    failures: Failures,
  ): Promise<Outcome> {
    await failures.attempt('Cannot turn on proxy ARP, which named networks need', async () => {
      await this.#isolation.setProxyArp(
        localNetworks(withNetworks(config, this.#rules.openNetworks)),
        interfaces,
      );
      return 'unchanged';
    });
    return this.#settings.apply(config, this.#rules.forwardable, failures);
  }

  async #remove(keepsTunnelClosed: boolean): Promise<FirewallRemains> {
    this.#settled = null;
    this.#input = null;
    this.#rules = NO_RESULT;
    this.#otherFailures = [];
    this.#foreignCheck.clear();
    return await this.#removal.removeAll(keepsTunnelClosed);
  }
}

function isStable({ sinceMs }: Settled): boolean {
  return performance.now() - sinceMs >= STABLE_MS;
}

/**
 * The firewall of this host: the rules of both address families, and the sysctls. Forwarding is turned on only after
 * the rules that restrict it are in place, and off before they are removed. The current state is always read from the
 * kernel, and the state before our changes is kept in found.json. With a RulesetWatch, no tool is started while no rule
 * changes. Calls are queued.
 */

import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { FastPathStatus } from '../../api/fast-path.ts';
import type { Problem } from '../../api/status.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import { type Exec, exec } from '../../linux/firewall/exec.ts';
import { NftTables } from '../../linux/firewall/nft-tables.ts';
import type { RulesetWatch } from '../../linux/firewall/ruleset-watch.ts';
import { cachingExec } from '../../linux/firewall/tool-cache.ts';
import type { NftablesCounters } from '../../linux/netlink/nftables.ts';
import {
  BOOT_ID,
  belongsToForwarding,
  FORWARDING,
  forwardingChanges,
  NEIGHBOUR_LIMITS,
  procSysctls,
  restoreSysctls,
  type Sysctls,
  settingChanges,
} from '../../linux/sysctl.ts';
import type { NetworksBootFilter } from './drivers/boot-filter.ts';
import { FamilyFirewall, type FamilyRemoved } from './drivers/family-firewall.ts';
import { FastPath } from './drivers/fast-path.ts';
import { removeFlannelRules } from './drivers/flannel-leftovers.ts';
import { type Found, readFound, removeFound, writeFound } from './drivers/found-file.ts';
import { Isolation } from './drivers/isolation.ts';
import {
  NOTHING_OBSERVED,
  OBSERVED_FILE,
  type Observations,
  type Observed,
  readObserved,
  writeObserved,
} from './drivers/observed-file.ts';
import { readRuleset } from './drivers/read-ruleset.ts';
import { readCarried, readRelayedBytes } from './drivers/traffic-counters.ts';
import type { Firewall, FirewallRemains, VaryingPeer } from './firewall.ts';
import { foreignDrops } from './inspection/foreign-drop.ts';
import { assumedBaseline, type HostInterfaces, reliesOnForwarding } from './inspection/routing-zones.ts';
import { type FirewallConfig, familyOf, localNetworks, tunnelDevice, uplinks } from './rules/config.ts';
import { NFT_TABLE } from './rules/ingress-filter.ts';
import { type FilterFound, NOTHING_MISSING } from './rules/iptables-filter.ts';
import type { KernelRules } from './rules/kernel-rules.ts';

/** The most check-and-repair passes in one `apply`. Rules that keep being undone wait for the next `apply`. */
const ROUNDS_MAX = 3;
/**
 * How long the firewall rules must be unchanged before we look for foreign rules that drop our packets. A reload of
 * firewalld briefly drops everything, which would be a false alarm.
 */
const STABLE_MS = 2_000;

interface HostFirewallOptions {
  /** The path of found.json. observed.json is kept beside it. */
  readonly foundFile: string;
  /** Detects changes to firewall rules. If null, every `apply` runs nft and iptables-save to read the rules. */
  readonly watch: RulesetWatch | null;
  /** Whether to remove the rules that flannel left, once ours are in place. */
  readonly adoptsFlannel?: boolean;
  /** Reads how many packets have left for each peer. Null if `carried` is never called. */
  readonly counters: NftablesCounters | null;
  /** Reads the interfaces of this host. */
  readonly interfaces: () => Promise<HostInterfaces>;
  /** Keeps named networks closed at the next boot. Left out on a host where systemd does not start Docker. */
  readonly bootFilter?: NetworksBootFilter;
  /** Runs the tools; by default each as a new process in this network namespace. */
  readonly exec?: Exec;
  readonly sysctls?: Sysctls;
}

/** A pass that found nothing to repair. Until the configuration or a rule changes, the rules need not be read again. */
interface Settled {
  /** The configuration and the interfaces, as JSON. */
  readonly config: string;
  /** The fingerprint of all firewall rules, from `RulesetWatch.state()`. */
  readonly state: string;
  readonly sinceMs: number;
}

export class HostFirewall implements Firewall {
  /** The owner of all our nftables tables, also of those of other features. */
  readonly tables: NftTables;
  readonly #exec: Exec;
  readonly #foundFile: string;
  readonly #observedFile: string;
  readonly #sysctls: Sysctls;
  readonly #watch: RulesetWatch | null;
  readonly #families: Readonly<Record<Family, FamilyFirewall>>;
  readonly #isolation: Isolation;
  /** The fast path; null without a RulesetWatch, which it needs to notice other programs' rule changes. */
  readonly #fastPath: FastPath | null;
  readonly #counters: NftablesCounters | null;
  readonly #interfaces: HostFirewallOptions['interfaces'];
  readonly #adoptsFlannel: boolean;
  /** The configuration of the last `apply`; null before the first, and after `remove`. */
  #config: FirewallConfig | null = null;
  #problems: readonly Problem[] = [];
  /** The problems caused by other programs' rules that drop our packets. */
  #foreignDrops: readonly Problem[] = [];
  #settled: Settled | null = null;
  /** The value of `#settled` when other programs' rules were last checked, so that each state is checked once. */
  #foreignChecked: Settled | null = null;
  #queue: Promise<unknown> = Promise.resolve();

  constructor(options: HostFirewallOptions) {
    const { watch } = options;
    const run = watch === null ? (options.exec ?? exec) : cachingExec(options.exec ?? exec, watch);
    const tables = new NftTables(run, watch);
    this.tables = tables;
    this.#exec = run;
    this.#foundFile = options.foundFile;
    this.#observedFile = join(dirname(options.foundFile), OBSERVED_FILE);
    this.#sysctls = options.sysctls ?? procSysctls;
    this.#watch = watch;
    this.#fastPath = watch === null ? null : new FastPath(tables, watch);
    this.#counters = options.counters;
    this.#interfaces = options.interfaces;
    this.#adoptsFlannel = options.adoptsFlannel === true;
    this.#isolation = new Isolation(tables, this.#sysctls, options.bootFilter ?? null);
    this.#families = {
      4: new FamilyFirewall(run, tables, 4, watch),
      6: new FamilyFirewall(run, tables, 6, watch),
    };
  }

  get problems(): readonly Problem[] {
    return [
      ...this.#problems,
      ...this.#isolation.problems,
      ...this.#foreignDrops,
      ...(this.#fastPath?.problems ?? []),
    ];
  }

  check(): Promise<void> {
    return this.#enqueue(() => this.#families[4].check());
  }

  apply(config: FirewallConfig): Promise<boolean> {
    return this.#enqueue(() => this.#apply(config));
  }

  fastPath(): FastPathStatus | null {
    return this.#fastPath?.status() ?? null;
  }

  async removeFastPath(): Promise<void> {
    await this.#enqueue(async () => this.#fastPath?.remove());
  }

  carried(): ReadonlyMap<Cidr, bigint> | null {
    if (this.#counters === null || !this.#config?.counted.length) return null;
    return readCarried(this.#counters, this.#config, this.#fastPath?.carried());
  }

  relayedBytes(): number | null {
    return this.#counters && this.#config && readRelayedBytes(this.#counters, this.#config);
  }

  async readVaryingPeers(): Promise<readonly VaryingPeer[]> {
    return (await this.#readObserved()).varyingPeers;
  }

  storeVaryingPeers(varyingPeers: readonly VaryingPeer[]): Promise<void> {
    return this.#enqueue(() => this.#storeObserved({ varyingPeers }));
  }

  onChange(listener: () => void): () => void {
    const watch = this.#watch;
    if (watch === null) return () => undefined;
    return watch.onChange(() => {
      // Reports every change until a pass has found nothing to repair: the change may have come after the last read.
      if (watch.takeSettingChange() || watch.state() !== this.#settled?.state) listener();
    });
  }

  remove(): Promise<FirewallRemains> {
    return this.#enqueue(() => this.#remove());
  }

  async #apply(config: FirewallConfig): Promise<boolean> {
    const interfaces = await this.#interfaces();
    const text = JSON.stringify([config, interfaces.links.map(({ name, master }) => [name, master])]);
    this.#config = config;
    let wrote = false;
    for (let round = 0; round < ROUNDS_MAX; round++) {
      // Takes the rules' fingerprint before reading them, so that a change during the read shows as a new fingerprint.
      const state = this.#watch?.state() ?? null;
      this.#watch?.takeSettingChange();
      const isSettled = state !== null && this.#settled?.config === text && this.#settled.state === state;
      const repaired = isSettled
        ? await this.#applySysctls(config)
        : await this.#applyAll(config, interfaces);
      wrote ||= repaired;
      if (round === 0) await this.#isolation.setProxyArp(config, interfaces);
      if (state === null) return wrote;
      if ((await this.#fastPath?.apply(config)) || repaired) continue;
      if (isSettled) await this.#checkForeignRules(config);
      else this.#settled = { config: text, state, sinceMs: performance.now() };
      return wrote;
    }
    return wrote;
  }

  /** Looks for foreign rules that drop our packets, once for each stable state of the rules. */
  async #checkForeignRules(config: FirewallConfig): Promise<void> {
    const settled = this.#settled;
    if (!config.forwardRules || settled === this.#foreignChecked) return;
    if (settled === null || performance.now() - settled.sinceMs < STABLE_MS) return;
    const found = await Promise.all(
      config.families.map(async (family) =>
        foreignDrops(await readRuleset(this.#exec, familyOf(family)), config, family),
      ),
    );
    this.#foreignDrops = found.flat();
    this.#foreignChecked = settled;
  }

  async #applyAll(config: FirewallConfig, interfaces: HostInterfaces): Promise<boolean> {
    const families = config.families.map(familyOf);
    let wrote = await this.#removeUnusedFamilies(families);
    wrote = (await this.#isolation.apply(config, interfaces)) || wrote;
    const problems: Problem[] = [];
    for (const family of config.families) {
      const f = familyOf(family);
      const { sysctls, filters } = await this.#readFound();
      const isOn = (await this.#sysctls.read(FORWARDING[f])) !== '0';
      const store = (filter: FilterFound): Promise<void> =>
        this.#storeFound({ sysctls, filters: { ...filters, [f]: filter } });
      const storeObserved = (observed: Observed): Promise<void> => this.#storeObserved({ [f]: observed });
      const forwardingBy = FORWARDING[f] in sysctls ? 'us' : isOn ? 'others' : 'nobody';
      const applied = await this.#families[f].apply(
        config,
        family,
        { forwardingBy, interfaces, observed: (await this.#readObserved())[f] },
        { found: filters[f] ?? NOTHING_MISSING, store, storeObserved },
      );
      wrote ||= applied.wrote;
      // Both families may report the same problem.
      problems.push(...applied.problems.filter((one) => !problems.some(({ text }) => text === one.text)));
    }
    this.#problems = problems;
    if (localNetworks(config).length === 0) await this.#restoreNeighbourLimits();
    const turned = await this.#applySysctls(config);
    const cleared = this.#adoptsFlannel && (await removeFlannelRules(this.#exec));
    return wrote || turned || cleared;
  }

  async #applySysctls(config: FirewallConfig): Promise<boolean> {
    const families = config.families.map(familyOf);
    const needs = {
      families,
      uplinks: [...new Set(config.families.flatMap((family) => uplinks(config, family)))],
      devices: config.families.flatMap((family) => tunnelDevice(family) ?? []),
      marks: config.probes !== null,
      proxiesArp: localNetworks(config).length > 0,
    };
    const changes = [...(await settingChanges(this.#sysctls, needs))];
    for (const f of families) changes.push(...(await forwardingChanges(this.#sysctls, f, config.iface)));
    if (changes.length === 0) return false;
    const found = await this.#readFound();
    const old = Object.fromEntries(changes.map(({ key, from }) => [key, from]));
    // Keep the first value that was found: that is the one to go back to.
    await this.#storeFound({ ...found, sysctls: { ...old, ...found.sysctls } });
    for (const { key, to } of changes) await this.#sysctls.write(key, to);
    return true;
  }

  async #restoreNeighbourLimits(): Promise<void> {
    const found = await this.#readFound();
    const entries = Object.entries(found.sysctls);
    const raised = entries.filter(([key]) => key in NEIGHBOUR_LIMITS);
    if (raised.length === 0) return;
    await restoreSysctls(this.#sysctls, Object.fromEntries(raised));
    const others = entries.filter((entry) => !raised.includes(entry));
    await this.#storeFound({ ...found, sysctls: Object.fromEntries(others) });
  }

  /** Removes our rules of families that the network has no more. Resolves to whether there was anything to change. */
  async #removeUnusedFamilies(wanted: readonly Family[]): Promise<boolean> {
    const { filters } = await this.#readFound();
    let wrote = false;
    for (const f of FAMILIES.filter((family) => filters[family] !== undefined && !wanted.includes(family)))
      wrote = (await this.#removeFamily(f, await this.#families[f].read())).wrote || wrote;
    return wrote;
  }

  async #remove(): Promise<FirewallRemains> {
    this.#settled = null;
    this.#problems = [];
    this.#foreignDrops = [];
    this.#config = null;
    const before = await this.#readFound();
    await this.#fastPath?.remove();
    const bridges = await this.#isolation.remove(await this.#interfaces());
    // The main table is removed last, or reduced to the ingress filter.
    await this.tables.removeUnwanted(NFT_TABLE);
    const rulesFour = await this.#families[4].read();
    const four = await this.#removeFamily(4, rulesFour);
    const rulesSix = await this.#readIpv6(before);
    const six = rulesSix === null ? null : await this.#removeFamily(6, rulesSix);
    await this.#storeObserved({ varyingPeers: [] });
    const { sysctls, filters } = await this.#readFound();
    if (Object.keys({ ...sysctls, ...filters }).length === 0) await removeFound(this.#foundFile);
    return {
      forwards: FAMILIES.filter((f) => FORWARDING[f] in sysctls),
      openBridges: [...new Set([four, six].flatMap((removed) => removed?.openBridges ?? []))],
      ...(bridges.length > 0 && { networkBridges: bridges }),
      hasPolicy: rulesFour.opened.length > 0,
    };
  }

  /** Reads the rules of IPv6. Returns null on a host without IPv6, where none of our rules can be. */
  async #readIpv6({ filters }: Found): Promise<KernelRules | null> {
    const rules = this.#families[6].read();
    return filters[6] === undefined ? rules.catch(() => null) : rules;
  }

  /**
   * Restores the original rules and sysctls of one address family, and removes them from found.json. Forwarding that we
   * turned on stays on if containers, virtual machines or a gateway rely on it: Docker may not even start again
   * without it. The rules that restrict forwarding then stay too, and so does accept_ra=2, which keeps the IPv6 default
   * route.
   */
  async #removeFamily(f: Family, rules: KernelRules): Promise<FamilyRemoved> {
    const { sysctls, filters } = await this.#readFound();
    const own = Object.entries(sysctls).filter(([key]) => key.startsWith(`net/ipv${f}/`));
    const interfaces = await this.#interfaces();
    const before = (await this.#readObserved())[f];
    const baseline = before.baseline ?? assumedBaseline(interfaces);
    const forwards = FORWARDING[f] in sysctls && reliesOnForwarding(interfaces, rules.tables, baseline, f);
    const observed = forwards ? { ...before, baseline } : NOTHING_OBSERVED;
    const staying = own.filter(([key]) => forwards && belongsToForwarding(key));
    const changes = await restoreSysctls(
      this.#sysctls,
      Object.fromEntries(own.filter((entry) => !staying.includes(entry))),
    );
    const removed = await this.#families[f].remove(
      rules,
      filters[f] ?? NOTHING_MISSING,
      interfaces,
      observed,
    );
    await this.#storeObserved({ [f]: observed });
    const others = Object.entries(sysctls).filter((entry) => !own.some(([key]) => key === entry[0]));
    const { [f]: filter, ...otherFilters } = filters;
    await this.#storeFound({
      sysctls: Object.fromEntries([...others, ...staying]),
      filters: forwards && filter !== undefined ? { ...otherFilters, [f]: removed.found } : otherFilters,
    });
    return { ...removed, wrote: removed.wrote || changes };
  }

  async #readFound(): Promise<Found> {
    return readFound(this.#foundFile, await this.#bootId());
  }

  async #storeFound(found: Found): Promise<void> {
    await writeFound(this.#foundFile, await this.#bootId(), found);
  }

  async #readObserved(): Promise<Observations> {
    return readObserved(this.#observedFile, await this.#bootId());
  }

  async #storeObserved(changes: Partial<Observations>): Promise<void> {
    const before = await this.#readObserved();
    const after = { ...before, ...changes };
    if (!isDeepStrictEqual(before, after))
      await writeObserved(this.#observedFile, await this.#bootId(), after);
  }

  async #bootId(): Promise<string> {
    return (await this.#sysctls.read(BOOT_ID)) ?? '';
  }

  #enqueue<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#queue.then(work);
    this.#queue = result.catch(() => undefined); // the queue continues; the caller still gets the rejection
    return result;
  }
}

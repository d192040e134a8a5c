/**
 * The firewall of this host: the rules of both address families and the sysctls, in the order that never leaves a gap:
 * forwarding is turned on after its guard stands, and off before the guard falls. Looks at the kernel and remembers
 * nothing that it could read there; what was found before us is in a file. With a watch it starts no tool while nobody
 * has changed a rule. Calls are served one after the other.
 */
import { type Cidr, cidrFamily, cidrLength, cidrOf } from '../net/cidr.ts';
import { FAMILIES, type Family } from '../net/ip.ts';
import type { NftablesCounters } from '../netlink/nftables-counters.ts';
import type { Seen } from './engine-needs.ts';
import { type Exec, exec } from './exec.ts';
import { FamilyFirewall, type FamilyRemoved, familyOf } from './family-firewall.ts';
import { FastPath } from './fast-path.ts';
import { FAST_PATH_TABLE } from './fast-path-tables.ts';
import { type FilterFound, NOTHING_MISSING } from './filter-table.ts';
import {
  type Firewall,
  type FirewallConfig,
  type FirewallProblem,
  type FirewallRemains,
  tunnelDevice,
  uplinks,
} from './firewall.ts';
import { removeFlannelRules } from './flannel-leftovers.ts';
import { foreignDrop, readRuleset } from './foreign-drop.ts';
import { type Found, forgetFound, readFound, writeFound } from './found-file.ts';
import { remembering } from './remembered-rules.ts';
import type { RulesetWatch } from './ruleset-watch.ts';
import {
  BOOT_ID,
  FORWARDING,
  forwardingChanges,
  isOfForwarding,
  procSysctls,
  restoreSysctls,
  type SysctlChange,
  type Sysctls,
  settingChanges,
} from './sysctl.ts';
import { TRAFFIC_TABLE, trafficSet } from './traffic-table.ts';

/** The most rounds of checking and repairing in one `apply`. Rules that keep being undone wait for the next `apply`. */
const ROUNDS_MAX = 3;
/**
 * How long the firewall rules must be unchanged before we look for foreign rules that drop our packets. A reload of
 * firewalld briefly drops everything, which would be a false alarm.
 */
const STABLE_MS = 2_000;

export interface HostFirewallOptions {
  /** The path of the file that says what this host was like before us. */
  readonly foundFile: string;
  /** Says whether a rule has changed. Without it every `apply` starts the tools. */
  readonly watch: RulesetWatch | null;
  /** Removes the rules that flannel left, once ours stand. */
  readonly adoptsFlannel?: boolean;
  /** Reads how many packets have left for each peer. Null where nobody asks. */
  readonly counters: NftablesCounters | null;
  /** The families in which something behind a bridge of this host needs forwarding: containers, virtual machines. */
  readonly bridged: () => Promise<ReadonlySet<Family>>;
  /** How tools are run and settings reached; by default each tool is a new process in this network namespace. */
  readonly exec?: Exec;
  readonly sysctls?: Sysctls;
}

/** The configuration applied last, the state of all rules in which nothing was left to do for it, and since when. */
interface Settled {
  readonly config: string;
  readonly state: string;
  readonly sinceMs: number;
}

export class HostFirewall implements Firewall {
  readonly #exec: Exec;
  readonly #foundFile: string;
  readonly #sysctls: Sysctls;
  readonly #watch: RulesetWatch | null;
  readonly #families: Readonly<Record<Family, FamilyFirewall>>;
  /** The fast path; null without a watch, which it needs to follow the rules of others. */
  readonly #fastPath: FastPath | null;
  readonly #counters: NftablesCounters | null;
  readonly #bridged: HostFirewallOptions['bridged'];
  readonly #clear: () => Promise<boolean>;
  #counted: readonly Cidr[] = [];
  #problems: readonly FirewallProblem[] = [];
  /** Rules of others that keep containers from other hosts. */
  #foreignDrops: readonly FirewallProblem[] = [];
  #settled: Settled | null = null;
  /** The settled state for which foreign rules were last checked. */
  #judged: Settled | null = null;
  #last: Promise<unknown> = Promise.resolve();

  constructor(options: HostFirewallOptions) {
    const { watch } = options;
    const run = watch === null ? (options.exec ?? exec) : remembering(options.exec ?? exec, watch);
    this.#exec = run;
    this.#foundFile = options.foundFile;
    this.#sysctls = options.sysctls ?? procSysctls;
    this.#watch = watch;
    this.#fastPath = watch === null ? null : new FastPath(run, watch);
    this.#counters = options.counters;
    this.#bridged = options.bridged;
    this.#clear = async () => options.adoptsFlannel === true && (await removeFlannelRules(run));
    this.#families = { 4: new FamilyFirewall(run, 4, watch), 6: new FamilyFirewall(run, 6, watch) };
  }

  get problems(): readonly FirewallProblem[] {
    return [...this.#problems, ...this.#foreignDrops, ...(this.#fastPath?.problems ?? [])];
  }

  async check(): Promise<void> {
    await this.#families[4].check();
  }

  apply(config: FirewallConfig): Promise<boolean> {
    return this.#next(async () => {
      try {
        return await this.#apply(config);
      } catch (error) {
        // While passes fail, nothing would empty the flowtable when a rule changes.
        await this.#fastPath?.remove();
        throw error;
      }
    });
  }

  async removeFastPath(): Promise<void> {
    await this.#next(async () => this.#fastPath?.remove());
  }

  carried(): ReadonlyMap<Cidr, bigint> | null {
    if (this.#counters === null || this.#counted.length === 0) return null;
    return readCarried(this.#counters, this.#counted);
  }

  onChange(listener: () => void): () => void {
    return (
      this.#watch?.onChange(() => {
        if (this.#watch === null) return;
        // During the first look nothing is settled, and a change may come after the look: tell of it.
        if (this.#watch.takeSettingChange() || this.#watch.state() !== this.#settled?.state) listener();
      }) ?? (() => undefined)
    );
  }

  remove(): Promise<FirewallRemains> {
    return this.#next(() => this.#remove());
  }

  async #apply(config: FirewallConfig): Promise<boolean> {
    const text = JSON.stringify(config);
    this.#counted = config.counted;
    let wrote = false;
    for (let round = 0; round < ROUNDS_MAX; round++) {
      // Read before the look, so that a change during the look shows as another state.
      const state = this.#watch?.state() ?? null;
      this.#watch?.takeSettingChange();
      const isSettled = state !== null && this.#settled?.config === text && this.#settled.state === state;
      const repaired = isSettled ? await this.#applySysctls(config) : await this.#applyAll(config);
      wrote ||= repaired;
      if (state === null) return wrote;
      if ((await this.#fastPath?.apply(config)) || repaired) continue;
      if (isSettled) await this.#judgeOthers(config);
      else this.#settled = { config: text, state, sinceMs: performance.now() };
      return wrote;
    }
    return wrote;
  }

  /** Looks for foreign rules that drop our packets, once for each stable state of the rules. */
  async #judgeOthers(config: FirewallConfig): Promise<void> {
    const settled = this.#settled;
    if (!config.forwardRules || settled === this.#judged) return;
    if (settled === null || performance.now() - settled.sinceMs < STABLE_MS) return;
    const found = await Promise.all(
      config.families.map(async (family) =>
        foreignDrop(await readRuleset(this.#exec, familyOf(family)), config, family),
      ),
    );
    this.#foreignDrops = found.filter((problem) => problem !== null);
    this.#judged = settled;
  }

  async #applyAll(config: FirewallConfig): Promise<boolean> {
    const families = config.families.map(familyOf);
    let wrote = await this.#leave(families);
    const problems: FirewallProblem[] = [];
    for (const family of config.families) {
      const f = familyOf(family);
      const { sysctls, filters } = await this.#found();
      const turnsOn = (await this.#sysctls.read(FORWARDING[f])) === '0';
      const keep = async (filter: FilterFound): Promise<void> =>
        this.#keep({ sysctls, filters: { ...filters, [f]: filter } });
      const memory = { found: filters[f] ?? NOTHING_MISSING, keep };
      const isOurs = turnsOn || FORWARDING[f] in sysctls;
      const applied = await this.#families[f].apply(config, family, isOurs, memory);
      wrote ||= applied.wrote;
      problems.push(...applied.problems);
    }
    this.#problems = problems;
    const turned = await this.#applySysctls(config);
    return (await this.#clear()) || turned || wrote;
  }

  async #applySysctls(config: FirewallConfig): Promise<boolean> {
    const families = config.families.map(familyOf);
    const wish = {
      families,
      uplinks: [...new Set(config.families.flatMap((family) => uplinks(config, family)))],
      devices: config.families.flatMap((family) => tunnelDevice(family) ?? []),
      marks: config.probes !== null,
    };
    const changes = [...(await settingChanges(this.#sysctls, wish))];
    for (const f of families) changes.push(...(await forwardingChanges(this.#sysctls, f, config.iface)));
    await this.#set(changes);
    return changes.length > 0;
  }

  async #set(changes: readonly SysctlChange[]): Promise<void> {
    if (changes.length === 0) return;
    const found = await this.#found();
    const old = Object.fromEntries(changes.map(({ key, from }) => [key, from]));
    // Keep the first value that was found: that is the one to go back to.
    await this.#keep({ ...found, sysctls: { ...old, ...found.sysctls } });
    for (const { key, to } of changes) await this.#sysctls.write(key, to);
  }

  /** Removes our rules of families that the network has no more. Resolves to whether there was anything to change. */
  async #leave(wanted: readonly Family[]): Promise<boolean> {
    const { filters } = await this.#found();
    let wrote = false;
    for (const f of FAMILIES.filter((family) => filters[family] !== undefined && !wanted.includes(family)))
      wrote = (await this.#removeFamily(f, await this.#families[f].look())).wrote || wrote;
    return wrote;
  }

  async #remove(): Promise<FirewallRemains> {
    this.#settled = null;
    this.#problems = [];
    this.#foreignDrops = [];
    this.#counted = [];
    const before = await this.#found();
    const seenFour = await this.#families[4].look();
    const four = await this.#removeFamily(4, seenFour);
    const seenSix = await this.#lookAtSix(before);
    const six = seenSix === null ? null : await this.#removeFamily(6, seenSix);
    const { sysctls, filters } = await this.#found();
    if (Object.keys({ ...sysctls, ...filters }).length === 0) await forgetFound(this.#foundFile);
    return {
      forwards: FAMILIES.filter((f) => FORWARDING[f] in sysctls),
      openBridges: [...new Set([four, six].flatMap((removed) => removed?.guard.openBridges ?? []))],
      hasPolicy: seenFour.opened.length > 0,
    };
  }

  /** Reads the rules of IPv6. Returns null on a host without IPv6, where none of our rules can be. */
  async #lookAtSix({ filters }: Found): Promise<Seen | null> {
    const look = this.#families[6].look();
    return filters[6] === undefined ? look.catch(() => null) : look;
  }

  /**
   * Puts one family back to what was found, and forgets it. Forwarding that we turned on stays where something behind a
   * bridge has found it on and relies on it: an engine may not even start again without. With it stay its guard, and
   * the settings by which a host that forwards keeps its own default route.
   */
  async #removeFamily(f: Family, seen: Seen): Promise<FamilyRemoved> {
    const { sysctls, filters } = await this.#found();
    const own = Object.entries(sysctls).filter(([key]) => key.startsWith(`net/ipv${f}/`));
    const forwards = FORWARDING[f] in sysctls && (await this.#bridged()).has(f);
    const staying = own.filter(([key]) => forwards && isOfForwarding(key));
    const changes = await restoreSysctls(
      this.#sysctls,
      Object.fromEntries(own.filter((entry) => !staying.includes(entry))),
    );
    const removed = await this.#families[f].remove(seen, filters[f] ?? NOTHING_MISSING, forwards);
    const others = Object.entries(sysctls).filter((entry) => !own.some(([key]) => key === entry[0]));
    const { [f]: filter, ...otherFilters } = filters;
    await this.#keep({
      sysctls: Object.fromEntries([...others, ...staying]),
      filters: forwards && filter !== undefined ? { ...otherFilters, [f]: filter } : otherFilters,
    });
    return { ...removed, wrote: removed.wrote || changes };
  }

  async #found(): Promise<Found> {
    return readFound(this.#foundFile, await this.#bootId());
  }

  async #keep(found: Found): Promise<void> {
    await writeFound(this.#foundFile, await this.#bootId(), found);
  }

  async #bootId(): Promise<string> {
    return (await this.#sysctls.read(BOOT_ID)) ?? '';
  }

  #next<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#last.then(work);
    this.#last = result.catch(() => undefined); // the queue goes on; the caller still gets the rejection
    return result;
  }
}

/** Reads the packet counts of all subnets. Returns null if a set does not exist yet, or somebody has flushed it. */
function readCarried(counters: NftablesCounters, counted: readonly Cidr[]): ReadonlyMap<Cidr, bigint> | null {
  const carried = new Map<Cidr, bigint>();
  for (const family of FAMILIES) {
    const lengths = counted.filter((subnet) => cidrFamily(subnet) === family).map(cidrLength);
    for (const length of new Set(lengths)) {
      const packets = counters.read(family, TRAFFIC_TABLE, trafficSet(length));
      if (packets === null) return null;
      const fast = counters.read('netdev', FAST_PATH_TABLE[family], trafficSet(length));
      for (const [base, count] of packets) carried.set(cidrOf(base, length), count + (fast?.get(base) ?? 0n));
    }
  }
  return carried;
}

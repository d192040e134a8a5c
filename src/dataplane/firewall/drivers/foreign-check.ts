/**
 * Reports what breaks container traffic and is not the agent's to change: foreign rules that drop packets,
 * and a br_netfilter that kube-proxy needs. The agent does not load that module, because it changes every
 * bridge of the host.
 */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import type { BridgeRange } from '../../../lib/net/bridges.ts';
import { cidrFamily } from '../../../lib/net/cidr.ts';
import type { Family, Ip } from '../../../lib/net/ip.ts';
import { hasProxyTable, SERVICES_CHAIN } from '../../../linux/firewall/kube-proxy.ts';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import { BRIDGE_FILTER, type Sysctls } from '../../../linux/proc/sysctl.ts';
import type { Ruleset } from '../inspection/evaluator.ts';
import { foreignDrops } from '../inspection/foreign-drop.ts';
import { podOutboundDrops } from '../inspection/pod-outbound.ts';
import { EXTERNAL_HOST } from '../inspection/samples.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from '../rules/config.ts';
import { Failures } from './failures.ts';

/** Finds the interface that leads to an address; null if there is no route. */
export type RouteLookup = (ip: Ip) => Promise<{ readonly iface: string | null } | null>;

export class ForeignCheck {
  readonly #reader: Pick<RulesReader, 'read'>;
  readonly #sysctls: Pick<Sysctls, 'read'>;
  readonly #lookup: RouteLookup;
  #ruleProblems: readonly Problem[] = [];
  /**
   * The problems that the last check found, including those that are not reported until a second check
   * confirms them.
   */
  #lastFound: readonly Problem[] = [];
  #settingProblems: readonly Problem[] = [];
  /** The address families in which this host has both pods and kube-proxy's rules. */
  readonly #proxied = new Set<Family>();
  readonly #checked = new Map<Family, Ruleset>();
  /** Whether the rules were changing at the last check. */
  #wereChanging = false;

  constructor(reader: Pick<RulesReader, 'read'>, sysctls: Pick<Sysctls, 'read'>, lookup: RouteLookup) {
    this.#reader = reader;
    this.#sysctls = sysctls;
    this.#lookup = lookup;
  }

  get problems(): readonly Problem[] {
    return [...this.#ruleProblems, ...this.#settingProblems];
  }

  /**
   * The rules as of the last check; null before the first. The first check during a change, such as a reload,
   * is not used, because its rules may be incomplete.
   */
  checkedRules(family: Family): Ruleset | null {
    return this.#checked.get(family) ?? null;
  }

  /** Whether the last check has found a problem that another check has to confirm. */
  get hasUnconfirmed(): boolean {
    return this.#lastFound.length > this.#ruleProblems.length;
  }

  /**
   * Reads and evaluates the rules of other programs. Rules that are still changing may be halfway through a
   * reload, so a kind of problem is then reported only if the previous check found it too.
   */
  async checkRules(
    config: FirewallConfig,
    podBridges: readonly BridgeRange[],
    areChanging = false,
  ): Promise<void> {
    const failures = new Failures();
    const found: Problem[] = [];
    this.#proxied.clear();

    for (const family of config.families) {
      const version = familyOf(family);
      const pods = podBridges.find(({ range }) => cidrFamily(range) === version);
      if (!config.forwardRules && pods === undefined) continue;

      const rules = await this.#reader.read(version).catch((error: unknown) => {
        failures.add('Cannot check the firewall rules of other programs', error);
        return null;
      });
      if (rules === null) continue;
      if (!areChanging || this.#wereChanging) this.#checked.set(version, rules);

      if (pods !== undefined && hasKubeProxy(rules, version)) this.#proxied.add(version);
      if (config.forwardRules) found.push(...(await this.#findDrops(rules, config, family, pods)));
    }

    this.#wereChanging = areChanging;
    const earlier = new Set(this.#lastFound.map(({ code }) => code));
    this.#lastFound = [...found, ...failures.problems];
    this.#ruleProblems = this.#lastFound.filter(({ code }) => !areChanging || earlier.has(code));
  }

  /** Reads the sysctls of br_netfilter, which change without an event. */
  async checkSettings(): Promise<void> {
    const keys = [...this.#proxied].map((family) => BRIDGE_FILTER[family]);
    const values = await Promise.all(keys.map((key) => this.#sysctls.read(key)));
    const isLoaded = !values.includes(null);
    const isOn = isLoaded && !values.includes('0');
    const settings = keys.map((key) => key.replaceAll('/', '.'));
    this.#settingProblems = isOn ? [] : [problem('bridge-netfilter-off', { isLoaded, settings })];
  }

  clear(): void {
    this.#lastFound = [];
    this.#ruleProblems = [];
    this.#settingProblems = [];
    this.#proxied.clear();
    this.#checked.clear();
  }

  async #findDrops(
    rules: Ruleset,
    config: FirewallConfig,
    family: FirewallFamily,
    pods: BridgeRange | undefined,
  ): Promise<readonly Problem[]> {
    const drops = foreignDrops(rules, config, family, pods?.bridge);
    if (pods === undefined) return drops;

    const route = await this.#lookup(EXTERNAL_HOST[familyOf(family)]);
    // Without a route to the internet, no firewall rule would let the pods out.
    if (route === null || route.iface === null) return drops;
    return [...drops, ...podOutboundDrops(rules, config, family, pods, route.iface)];
  }
}

/** Whether kube-proxy has rules: a chain in its iptables and IPVS modes, or a table in its nftables mode. */
function hasKubeProxy(rules: Ruleset, version: Family): boolean {
  return (
    rules.iptables.some((variant) => variant.get('nat')?.has(SERVICES_CHAIN)) || hasProxyTable(rules, version)
  );
}

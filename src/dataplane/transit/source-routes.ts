/**
 * On an entry host, where clients connect to forwarded ports, finds the addresses that have their own routing table
 * through a rule "from ADDRESS lookup TABLE". The reply to a forwarded connection gets its source address only after
 * it has been routed, so that rule does not match it. Such a connection is marked instead, and one of tsflannel's
 * rules selects the same table by the mark.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { cidrContains } from '../../lib/net/cidr.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { MARKS } from '../../linux/firewall/marks.ts';
import type { ActualRule, ActualState, Kernel, KernelEvent } from '../../linux/kernel.ts';
import { isOurRule, LOCAL_TABLE, MAIN_TABLE } from '../../linux/ownership.ts';
import type { Sysctls } from '../../linux/proc/sysctl.ts';
import { EXTERNAL_ADDRESS, isContainerBridge, isOurTunnel } from '../kernel/misrouted.ts';

/** The maximum number of addresses with a source route. Replies from further addresses use the main table. */
export const SOURCE_ROUTES_MAX = 255;

/** The routing of replies to connections that arrive on `iface` for `address`. */
export interface SourceRoute {
  readonly iface: string;
  readonly address: Ip;
  readonly table: number;
  /** The packet mark that selects `table`. Addresses with the same table share it. */
  readonly mark: number;
}

export function sourceRoutes({
  addresses,
  rules,
}: Pick<ActualState, 'addresses' | 'rules'>): readonly SourceRoute[] {
  const bySource = rules.filter(isSourceRule);
  const routed = addresses
    .filter(
      ({ ip, iface }) =>
        ipFamily(ip) === 4 && iface !== 'lo' && !isOurTunnel(iface) && !isContainerBridge(iface),
    )
    .flatMap(({ ip, iface }) => {
      const table = bySource.find(({ from }) => from !== undefined && cidrContains(from, ip))?.table;
      return table === undefined || table === MAIN_TABLE ? [] : { iface, address: ip, table };
    })
    .slice(0, SOURCE_ROUTES_MAX);
  const tables = [...new Set(routed.map(({ table }) => table))];
  return routed.map((route) => ({ ...route, mark: MARKS.sourceRouted.value + tables.indexOf(route.table) }));
}

/** Whether a rule is foreign and selects a table for locally generated IPv4 packets by their source address alone. */
function isSourceRule(rule: ActualRule): boolean {
  const { family, from, to, mask, iif = 'lo', table, action, isInverted, hasOtherSelectors } = rule;
  if (family !== 4 || from === undefined || table === LOCAL_TABLE || isOurRule(rule)) return false;
  return (
    to === null && mask === 0 && iif === 'lo' && action === undefined && !isInverted && !hasOtherSelectors
  );
}

/**
 * Reports the interfaces whose strict reverse path filter drops forwarded clients, because it ignores packet marks. The
 * agent does not set `src_valid_mark`, since that would apply to the marks of other programs too.
 */
export async function filteredSourceProblems(
  routes: readonly SourceRoute[],
  kernel: Pick<Kernel, 'lookup'>,
  sysctls: Sysctls,
): Promise<readonly Problem[]> {
  const inEffect = async (iface: string, name: string): Promise<number> => {
    const values = await Promise.all(
      ['all', iface].map((one) => sysctls.read(`net/ipv4/conf/${one}/${name}`)),
    );
    return Math.max(...values.map(Number));
  };
  const problems: Problem[] = [];
  for (const { iface, address } of new Map(routes.map((route) => [route.iface, route])).values()) {
    if ((await inEffect(iface, 'rp_filter')) !== 1 || (await inEffect(iface, 'src_valid_mark')) !== 0)
      continue;
    const usual = await kernel.lookup(EXTERNAL_ADDRESS[4]);
    if (usual?.iface !== iface) problems.push(problem('source-route-filtered', { iface, address }));
  }
  return problems;
}

/** Keeps the source routes of this host, and reads the kernel only after an event that may have changed them. */
export class SourceRouteCache {
  readonly #kernel: Pick<Kernel, 'read'>;
  #current: readonly SourceRoute[] = [];
  #isEntry = false;
  #hasSourceRules = false;
  #isOutdated = true;

  constructor(kernel: Pick<Kernel, 'read'>) {
    this.#kernel = kernel;
  }

  /** The source routes; empty on a host that forwards no ports. */
  get current(): readonly SourceRoute[] {
    return this.#isEntry ? this.#current : [];
  }

  /** Takes note of a kernel event, and returns whether `update` should be called. */
  noteEvent({ kind }: KernelEvent): boolean {
    const concerns = kind === 'rule' || kind === 'overflow' || (kind === 'address' && this.#hasSourceRules);
    this.#isOutdated ||= concerns;
    return concerns && this.#isEntry;
  }

  /** Reads the source routes again if they may have changed. Rejects with a KernelError. */
  async update(isEntry: boolean): Promise<void> {
    this.#isEntry = isEntry;
    if (!isEntry || !this.#isOutdated) return;
    // Set the flags before the read, so that an event during the read causes another.
    this.#isOutdated = false;
    this.#hasSourceRules = true;
    try {
      const state = await this.#kernel.read();
      this.#current = sourceRoutes(state);
      this.#hasSourceRules = state.rules.some(isSourceRule);
    } catch (error) {
      this.#isOutdated = true;
      throw error;
    }
  }
}

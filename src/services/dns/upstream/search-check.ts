/**
 * Finds the search domains that keep containers from resolving short names. Without Docker's DNS server, as
 * on docker0, a container looks up a short name in its search domains first. The agent sees the name itself
 * only after the upstream resolver has returned NXDOMAIN in each search domain.
 */
import type { SearchFault } from '../../../api/problems/search-fault.ts';
import { deadline, untilAborted } from '../../../lib/async/deadline.ts';
import { ExpiringMap } from '../../../lib/collections/expiring-map.ts';
import { type Ip, isLoopback, parseIp } from '../../../lib/net/ip.ts';
import {
  findNdots,
  type ResolverSettings,
  usableSearchDomains,
} from '../../../runtime/containers/resolver-settings.ts';
import type { LocalContainer } from '../../catalog/local/local-container.ts';
import { isInDomain } from '../../catalog/name-grammar.ts';
import { deniesName, hasRecords, saysNameExists } from '../resolve/message.ts';
import { newQuery, unusedLabel } from './lan-names.ts';
import type { Upstream } from './upstream.ts';

/** Where a container looks for a short name before it tries the name itself. */
export interface Search {
  readonly resolvers: readonly Ip[];
  readonly domains: readonly string[];
}

/**
 * What a resolver does with a name in a search domain. `other`: the name has an address or is the cluster's,
 * or the agent could not send its query.
 */
type Finding = SearchFault['cause'] | 'denied' | 'other';

/** A resolver, and the earlier queries for a name to which it may still respond. */
interface Server {
  readonly to: Ip;
  readonly open: ReturnType<Upstream['ask']>[];
}

/** The most resolvers and search domains that all C libraries use. */
const RESOLVERS_MAX = 3;
const DOMAINS_MAX = 6;
const SEARCHES_MAX = 4;
/**
 * The most results that are kept. Short-lived containers with their own DNS settings must not evict the results of
 * the other containers.
 */
const RESULTS_MAX = 64;
/** How many times a query is sent, so that one lost packet is not reported as a fault. */
const ATTEMPTS = 2;
/**
 * The wait for each attempt. It matches musl, which repeats a query after this time, and accepts a response to either
 * query until twice this time has passed.
 */
const TIMEOUT_MS = 2_500;
/** How long a result is kept, and how long if the resolver has failed. */
const CHECK_MS = 10 * 60_000;
const RETRY_MS = 30_000;

export class SearchCheck {
  /** The faults of the searches that `update` was last given. */
  faults: readonly SearchFault[] = [];
  readonly #upstream: Pick<Upstream, 'ask' | 'obstacles'>;
  readonly #results = new ExpiringMap<string, SearchFault | null>(CHECK_MS, RESULTS_MAX);
  readonly #failures = new ExpiringMap<string, SearchFault | null>(RETRY_MS, RESULTS_MAX);

  constructor(upstream: Pick<Upstream, 'ask' | 'obstacles'>) {
    this.#upstream = upstream;
  }

  async update(searches: readonly Search[]): Promise<void> {
    const distinct = new Map(searches.map((each) => [`${each.resolvers} ${each.domains}`, each]));
    const checks = [...distinct].slice(0, SEARCHES_MAX).map(async ([key, search]) => {
      const known = this.#failures.get(key) ?? this.#results.get(key);
      if (known !== undefined) return known;
      const fault = await this.faultOf(search, unusedLabel());
      (fault === null || fault.cause === 'empty' ? this.#results : this.#failures).set(key, fault);
      return fault;
    });
    this.faults = (await Promise.all(checks)).filter((fault) => fault !== null);
  }

  /**
   * Queries the resolvers now, and returns the fault of the first domain that fails. Null if all domains give
   * NXDOMAIN, or if the name resolves in an earlier domain.
   */
  async faultOf(search: Search, name: string): Promise<SearchFault | null> {
    const resolvers = search.resolvers.slice(0, RESOLVERS_MAX);
    const domains = search.domains.slice(0, DOMAINS_MAX);
    // The agent cannot reach a resolver on a container's loopback.
    if (resolvers.length === 0 || resolvers.some(isLoopback)) return null;
    const findings = await Promise.all(domains.map((domain) => this.#askAll(resolvers, `${name}.${domain}`)));
    for (const [place, domain] of domains.entries()) {
      const cause = findings[place] ?? 'other';
      if (cause !== 'denied') return cause === 'other' ? null : { domain, cause };
    }
    return null;
  }

  async #askAll(resolvers: readonly Ip[], name: string): Promise<Finding> {
    if (isInDomain(name)) return 'other';
    const servers = resolvers.map((to): Server => ({ to, open: [] }));
    for (let attempt = 1; ; attempt++) {
      const findings = await Promise.all(servers.map((server) => this.#ask(server, name)));
      const definite = findings.find((each) => each !== 'failing' && each !== 'unreachable');
      if (definite !== undefined) return definite;
      if (attempt === ATTEMPTS) return findings.includes('failing') ? 'failing' : 'unreachable';
    }
  }

  async #ask({ to, open }: Server, name: string): Promise<Finding> {
    // The query's own timeout is longer than this wait, so a null response means a kernel error and not a timeout.
    const asking = this.#upstream.ask({ to, interfaceIndex: 0 }, newQuery(name), (ATTEMPTS + 1) * TIMEOUT_MS);
    const response = await untilAborted(Promise.race([asking, ...open]), deadline(TIMEOUT_MS));
    if (response === undefined) {
      open.push(asking);
      return 'failing';
    }

    // A drop by the host's OUTPUT rules is no fault, because those rules do not apply to containers.
    const isDropped = this.#upstream.obstacles.some(([ip, obstacle]) => ip === to && obstacle === 'dropped');
    if (response === null) return isDropped ? 'other' : 'unreachable';
    if (response === 'busy' || hasRecords(response)) return 'other';
    if (saysNameExists(response)) return 'empty';
    return deniesName(response) ? 'denied' : 'failing';
  }
}

/** Whether a container's resolver tries search domains first by default. Docker's DNS server turns that off. */
export function searchesFirst({ isRunning, isOnNetwork, usesDockerDns }: LocalContainer): boolean {
  return isRunning && isOnNetwork && !usesDockerDns;
}

/**
 * The resolvers and search domains that Docker configures for a container that does not use its DNS server.
 * `defaults` are the container's resolvers without `--dns`.
 */
export function searchOf(
  { dnsServers, dnsSearch, dnsOptions }: LocalContainer,
  settings: ResolverSettings,
  defaults: readonly Ip[],
): Search {
  const ndots = dnsOptions.length > 0 ? findNdots(dnsOptions) : settings.ndots?.option;
  const domains = dnsSearch.length > 0 ? usableSearchDomains(dnsSearch) : settings.searchDomains;
  return {
    resolvers: dnsServers.length > 0 ? dnsServers.flatMap((each) => parseIp(each) ?? []) : defaults,
    domains: ndots === 'ndots:0' ? [] : domains,
  };
}

/**
 * Finds the short names that containers keep looking up but that do not exist, usually because they are misspelled. The
 * agent gets copies of such queries, but not the responses, so it repeats a query when the list is requested.
 */
import { randomBytes } from 'node:crypto';
import { FAILURE_SECONDS } from '../../api/applications.ts';
import { LOOKUPS_MAX } from '../../cluster/rpc/queries/reports.ts';
import { createGuard } from '../../lib/async/supervisor.ts';
import { ExpiringMap } from '../../lib/collections/expiring-map.ts';
import { usableSearchDomains } from '../../runtime/containers/resolver-settings.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { hasRecords, writeQuery } from './resolve/message.ts';
import type { Resolver, Upstream } from './upstream/upstream.ts';
import type { FailedLookup } from './usage.ts';

interface Lookup extends FailedLookup {
  readonly resolver: Resolver;
}

/**
 * The fewest lookups for which a name is checked. A single one may be a program's test for an optional
 * service.
 */
const REPEATS_MIN = 2;
/** The most names that are checked at a time, which leaves the remaining upstream sockets for containers' queries. */
const CHECKED_MAX = 16;
const TIMEOUT_MS = 2_000;
const LIFETIME_MS = FAILURE_SECONDS * 1_000;

export class UnknownNames {
  readonly #upstream: Pick<Upstream, 'ask'>;
  readonly #lookups = new ExpiringMap<string, Lookup>(LIFETIME_MS, LOOKUPS_MAX);
  /** The last result of each check, which stands while the next one is under way. */
  readonly #isUnknown = new ExpiringMap<string, boolean>(2 * LIFETIME_MS, LOOKUPS_MAX);
  readonly #checked = new ExpiringMap<string, true>(LIFETIME_MS, LOOKUPS_MAX);
  readonly #guard = createGuard();
  #checksUnderWay = 0;

  constructor(upstream: Pick<Upstream, 'ask'>) {
    this.#upstream = upstream;
  }

  note(client: LocalContainer, name: string, resolver: Resolver): void {
    const key = keyOf({ client, name });
    const count = (this.#lookups.get(key)?.count ?? 0) + 1;
    this.#lookups.set(key, { client, name, resolver, count, lastMs: performance.now() });
  }

  /** The lookups that are known to fail. Starts to check the others, for a later call. */
  poll(hostResolvers: readonly string[], hostSearchDomains: readonly string[]): readonly FailedLookup[] {
    // Only query configured resolvers. Otherwise a container could make the host send names to any machine.
    const isConfigured = ({ client, resolver }: Lookup): boolean =>
      hostResolvers.includes(resolver.to) || client.dnsServers.includes(resolver.to);
    const repeated = this.#lookups.values().filter((each) => each.count >= REPEATS_MIN && isConfigured(each));
    const unchecked = repeated.filter((lookup) => !this.#checked.get(keyOf(lookup)));
    for (const lookup of unchecked.slice(0, CHECKED_MAX - this.#checksUnderWay))
      this.#guard(() => this.#check(lookup, hostSearchDomains));
    return repeated.filter((lookup) => this.#isUnknown.get(keyOf(lookup)));
  }

  async #check(lookup: Lookup, hostSearchDomains: readonly string[]): Promise<void> {
    const { client, name, resolver } = lookup;
    const domains = client.dnsSearch.length > 0 ? usableSearchDomains(client.dnsSearch) : hostSearchDomains;
    this.#checked.set(keyOf(lookup), true);
    this.#checksUnderWay += 1;
    const lacksAll = await this.#lacksAll(resolver, [name, ...domains.map((domain) => `${name}.${domain}`)]);
    this.#checksUnderWay -= 1;
    this.#isUnknown.set(keyOf(lookup), lacksAll);
  }

  /**
   * Whether none of these names has a record at the resolver. False if the resolver does not respond, because the
   * container may have another one.
   */
  async #lacksAll(resolver: Resolver, names: readonly string[]): Promise<boolean> {
    for (const name of names) {
      const response = await this.#upstream.ask(resolver, writeQuery(randomBytes(2), name), TIMEOUT_MS);
      if (response === null || response === 'busy' || hasRecords(response)) return false;
    }
    return true;
  }
}

function keyOf({ client, name }: Pick<Lookup, 'client' | 'name'>): string {
  return `${client.name} ${name}`;
}

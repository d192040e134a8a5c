/**
 * Finds where the names of the LAN and of containers get in each other's way. It asks a resolver
 * only about names that containers use, and about one random name in each search domain.
 */
import { randomBytes } from 'node:crypto';
import { ExpiringMap } from '../../../lib/expiring-map.ts';
import { deniesName, hasRecords, saysNameExists, writeQuery } from '../resolve/message.ts';
import type { Resolver, Upstream } from './upstream.ts';

/** A container's name that hides a machine of the LAN. */
export interface Shadow {
  readonly name: string;
  readonly lanName: string;
}

const CHECK_MS = 10 * 60_000;
const CHECKS_MAX = 4_096;
const TIMEOUT_MS = 2_000;

export class LanNames {
  readonly #upstream: Pick<Upstream, 'ask'>;
  /** Whether a resolver has an address for a name, or for any name in a domain (`*.domain`). Null if it did not say. */
  readonly #checks = new ExpiringMap<string, Promise<boolean | null>>(CHECK_MS, CHECKS_MAX);
  readonly #shadows = new ExpiringMap<string, Shadow>(CHECK_MS, CHECKS_MAX);
  #wildcards: readonly string[] = [];

  constructor(upstream: Pick<Upstream, 'ask'>) {
    this.#upstream = upstream;
  }

  get shadows(): readonly Shadow[] {
    return this.#shadows.values();
  }

  /** The search domains in which every name has an address. */
  get wildcards(): readonly string[] {
    return this.#wildcards;
  }

  /** Looks for a machine that a container would have got for `name` without the cluster. */
  async checkName(resolver: Resolver, name: string, searchDomains: readonly string[]): Promise<void> {
    if (this.#checks.get(keyOf(resolver, name)) !== undefined) return;
    if (await this.#check(resolver, name)) return void this.#shadows.set(name, { name, lanName: name });
    const lanName = await this.search(resolver, name, searchDomains);
    if (lanName !== undefined) this.#shadows.set(name, { name, lanName });
  }

  /** The full name in the first search domain that has `name`, other than by a wildcard. */
  async search(
    resolver: Resolver,
    name: string,
    searchDomains: readonly string[],
  ): Promise<string | undefined> {
    const hasName = async (domain: string): Promise<boolean> =>
      (await this.#check(resolver, `${name}.${domain}`)) === true &&
      (await this.#check(resolver, `*.${domain}`)) === false;
    const found = await Promise.all(searchDomains.map(hasName));
    const domain = searchDomains[found.indexOf(true)];
    return domain === undefined ? undefined : `${name}.${domain}`;
  }

  async checkDomains(resolver: Resolver, searchDomains: readonly string[]): Promise<void> {
    const found = await Promise.all(searchDomains.map((domain) => this.#check(resolver, `*.${domain}`)));
    this.#wildcards = searchDomains.filter((_, place) => found[place]);
  }

  #check(resolver: Resolver, pattern: string): Promise<boolean | null> {
    const known = this.#checks.get(keyOf(resolver, pattern));
    if (known !== undefined) return known;
    const name = pattern.replace('*', `tsflannel-${randomBytes(6).toString('hex')}`);
    const check = this.#upstream
      .ask(resolver, writeQuery(randomBytes(2), name), TIMEOUT_MS)
      .then((response) => {
        if (response === null || response === 'busy') return null;
        return saysNameExists(response) || deniesName(response) ? hasRecords(response) : null;
      });
    this.#checks.set(keyOf(resolver, pattern), check);
    return check;
  }
}

function keyOf({ to }: Resolver, pattern: string): string {
  return `${to} ${pattern}`;
}

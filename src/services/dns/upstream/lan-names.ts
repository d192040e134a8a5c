/**
 * Finds conflicts between container names and the names of machines on the LAN. It queries a resolver only for names
 * that containers use, and for one random name in each search domain.
 */
import { randomBytes } from 'node:crypto';
import { ExpiringMap } from '../../../lib/collections/expiring-map.ts';
import { deniesName, hasRecords, saysNameExists, writeQuery } from '../resolve/message.ts';
import type { Resolver, Upstream } from './upstream.ts';

/** A container's name that hides a machine of the LAN. */
export interface Shadow {
  readonly name: string;
  readonly lanName: string;
}

interface Check {
  /**
   * Whether a resolver has an address for a name, or for any name in a domain (`*.domain`). Null if the query failed.
   */
  readonly result: Promise<boolean | null>;
  /** When the check may be repeated; infinite unless the result is null. */
  retryAtMs: number;
}

const CHECK_MS = 10 * 60_000;
const RETRY_MS = 30_000;
const CHECKS_MAX = 4_096;
const TIMEOUT_MS = 2_000;

export class LanNames {
  readonly #upstream: Pick<Upstream, 'ask'>;
  readonly #checks = new ExpiringMap<string, Check>(CHECK_MS, CHECKS_MAX);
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

  /** Records a `Shadow` if `name` resolves by itself, or in a search domain that has no wildcard record. */
  async checkName(resolver: Resolver, name: string, searchDomains: readonly string[]): Promise<void> {
    if (this.#currentCheck(resolver, name) !== undefined) return;
    if (await this.#check(resolver, name)) return void this.#shadows.set(name, { name, lanName: name });
    const found = await Promise.all(searchDomains.map((domain) => this.#isIn(resolver, name, domain)));
    const domain = searchDomains[found.indexOf(true)];
    if (domain !== undefined) this.#shadows.set(name, { name, lanName: `${name}.${domain}` });
  }

  /** Whether any of the search domains has `name`. Once one has it, the others are not waited for. */
  isInAny(resolver: Resolver, name: string, searchDomains: readonly string[]): Promise<boolean> {
    return new Promise((resolve, reject) => {
      const searches = searchDomains.map(async (domain) => {
        if (await this.#isIn(resolver, name, domain)) resolve(true);
      });
      Promise.all(searches).then(() => resolve(false), reject);
    });
  }

  async checkDomains(resolver: Resolver, searchDomains: readonly string[]): Promise<void> {
    const found = await Promise.all(searchDomains.map((domain) => this.#check(resolver, `*.${domain}`)));
    this.#wildcards = searchDomains.filter((_, place) => found[place]);
  }

  /** Whether the domain has `name`, other than by a wildcard. */
  async #isIn(resolver: Resolver, name: string, domain: string): Promise<boolean> {
    if (!(await this.#check(resolver, `${name}.${domain}`))) return false;
    return (await this.#check(resolver, `*.${domain}`)) === false;
  }

  async #check(resolver: Resolver, pattern: string): Promise<boolean | null> {
    const known = this.#currentCheck(resolver, pattern);
    if (known !== undefined) return await known.result;
    const check: Check = { result: this.#ask(resolver, pattern), retryAtMs: Number.POSITIVE_INFINITY };
    this.#checks.set(keyOf(resolver, pattern), check);
    const result = await check.result;
    if (result === null) check.retryAtMs = performance.now() + RETRY_MS;
    return result;
  }

  /** The running or cached check of a pattern; undefined if there is none, or if a failed check is due for a retry. */
  #currentCheck(resolver: Resolver, pattern: string): Check | undefined {
    const check = this.#checks.get(keyOf(resolver, pattern));
    return check !== undefined && performance.now() < check.retryAtMs ? check : undefined;
  }

  async #ask(resolver: Resolver, pattern: string): Promise<boolean | null> {
    const query = newQuery(pattern.replace('*', unusedLabel()));
    const response = await this.#upstream.ask(resolver, query, TIMEOUT_MS);
    if (response === null || response === 'busy') return null;
    return saysNameExists(response) || deniesName(response) ? hasRecords(response) : null;
  }
}

export function unusedLabel(): string {
  return `tsflannel-${randomBytes(6).toString('hex')}`;
}

export function newQuery(name: string): Buffer {
  return writeQuery(randomBytes(2), name);
}

function keyOf({ to }: Resolver, pattern: string): string {
  return `${to} ${pattern}`;
}

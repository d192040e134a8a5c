/**
 * Turns the fast path on and off: its nftables tables (fast-path-tables.ts), and its eBPF programs. Only hosts that use it
 * load the rest of this folder.
 */

import type { FastPathStatus } from '../../api/fast-path.ts';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { Table } from '../../linux/firewall/nft-description.ts';
import { type NftTables, setOrThrow, type TableClaim } from '../../linux/firewall/nft-tables.ts';
import { FAMILY_WORDS } from '../../linux/firewall/nft-text.ts';
import type { RulesetWatch } from '../../linux/firewall/ruleset-watch.ts';
import { type FirewallConfig, familyOf } from '../firewall/rules/config.ts';
import { FAST_PATH_TABLE, fastPathTable } from '../firewall/rules/fast-path-tables.ts';
import type { RunningFastPath } from './running-fast-path.ts';

/** The pause before retrying what the kernel refused. A missing module may be loaded by then. */
const RETRY_MS = 30_000;

type Watch = Pick<RulesetWatch, 'lacksTable' | 'onChange'>;

export class FastPath {
  readonly #claims: ReadonlyMap<Family, TableClaim>;
  readonly #watch: Watch;
  #running: RunningFastPath | null = null;
  #unsubscribe: (() => void) | null = null;
  /** Why the fast path is wanted but off. */
  #refusal: { readonly problem: Problem; readonly retryAtMs: number } | null = null;

  constructor(tables: NftTables, watch: Watch) {
    // Nothing is written in the family netdev. The claim removes the tables that an earlier version has left there.
    this.#claims = new Map(
      FAMILIES.map((f) => [f, tables.claim(FAST_PATH_TABLE[f], [FAMILY_WORDS[f].ip, 'netdev'])]),
    );
    this.#watch = watch;
  }

  get problems(): readonly Problem[] {
    if (this.#refusal !== null) return [this.#refusal.problem];
    const failure = this.#running?.failure ?? null;
    return failure === null ? [] : [unavailable(failure)];
  }

  /** Null while the fast path is off. */
  status(): FastPathStatus | null {
    return this.#running?.status() ?? null;
  }

  /** Adds the packets that the fast path has sent to the firewall's counts for each peer. */
  addCarried(counts: ReadonlyMap<Cidr, bigint>): ReadonlyMap<Cidr, bigint> {
    const own = this.#running?.carried();
    if (own === undefined) return counts;
    return new Map([...counts].map(([subnet, count]) => [subnet, count + (own.get(subnet) ?? 0n)]));
  }

  /** Resolves to whether a table was written. If the kernel refuses, that is only a warning: packets still pass. */
  async apply(config: FirewallConfig): Promise<boolean> {
    if (config.fastPath !== true) return this.remove();
    if (config.families.some(({ clearTextPeers }) => clearTextPeers !== undefined))
      return this.#refuse(problem('fast-path-unavailable', { reason: null }), 0);
    if (performance.now() < (this.#refusal?.retryAtMs ?? 0)) return false;
    const running = this.#running ?? (await this.#start());
    if (typeof running === 'string') return this.#refuse(unavailable(running), RETRY_MS);
    try {
      const wrote = await this.#write(
        new Map(config.families.map((one) => [familyOf(one), fastPathTable(one)])),
      );
      running.configure(config);
      this.#refusal = null;
      return wrote;
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return this.#refuse(unavailable(error.refusal.text), RETRY_MS);
    }
  }

  /** Turns the fast path off. Resolves to whether a table was removed. Throws TsflannelError if nft fails. */
  async remove(): Promise<boolean> {
    const running = this.#running;
    this.#running = null;
    this.#refusal = null;
    this.#unsubscribe?.();
    if (running !== null) await running.close();
    else if (FAMILIES.some((f) => !this.#watch.lacksTable(f, FAST_PATH_TABLE[f]))) {
      // A killed agent has left its tables, and perhaps its tc filters.
      await (await import('../../linux/tc-filters.ts')).removeAllFilters();
    }
    return this.#write(new Map());
  }

  async #start(): Promise<RunningFastPath | string> {
    // Removes what a killed agent has left.
    await this.remove();
    const { RunningFastPath } = await import('./running-fast-path.ts');
    const running = await RunningFastPath.start();
    if (typeof running === 'string') return running;
    this.#running = running;
    this.#unsubscribe = this.#watch.onChange(() => running.invalidate());
    return running;
  }

  async #refuse(why: Problem, retryMs: number): Promise<boolean> {
    const wrote = await this.remove();
    this.#refusal = { problem: why, retryAtMs: performance.now() + retryMs };
    return wrote;
  }

  async #write(tables: ReadonlyMap<Family, Table>): Promise<boolean> {
    let wrote = false;
    for (const [family, claim] of this.#claims) {
      const table = tables.get(family);
      wrote = (await setOrThrow(claim, table === undefined ? [] : [table])) || wrote;
    }
    return wrote;
  }
}

function unavailable(reason: string): Problem {
  return problem('fast-path-unavailable', { reason });
}

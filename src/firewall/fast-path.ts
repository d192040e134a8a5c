/**
 * Keeps the tables of the fast path (fast-path-tables.ts) in the kernel. They are never compared, but made anew whenever
 * anybody has changed a rule: that empties the flowtable, so every connection has to pass the new rules.
 */

import { release } from 'node:os';
import { TsflannelError } from '../errors.ts';
import { FAMILIES } from '../net/ip.ts';
import type { Problem } from '../observe/status.ts';
import { interfaceIndex } from '../sys/libc.ts';
import { type Exec, output } from './exec.ts';
import { FAST_PATH_TABLE, fastPathRuleset, fastUplinks, noFastPathRuleset } from './fast-path-tables.ts';
import type { FirewallConfig } from './firewall.ts';
import { type RulesetWatch, stateAfter } from './ruleset-watch.ts';

/** The oldest long-term kernel whose flowtables follow a changed route. An older one would stay on a dead path. */
const KERNEL_MIN = '5.15';
/** The pause before tables that were refused are tried again: the module may have been loaded since. */
const RETRY_MS = 30_000;
const NO_TABLES: string = FAMILIES.map(noFastPathRuleset).join('');

export class FastPath {
  readonly #exec: Exec;
  readonly #watch: RulesetWatch;
  /** The tables and interfaces of the last write, and the state of all rules right after it. */
  #written = { wanted: '', state: '' };
  #retryAtMs = Number.POSITIVE_INFINITY;
  #problems: readonly Problem[] = [];

  constructor(exec: Exec, watch: RulesetWatch) {
    this.#exec = exec;
    this.#watch = watch;
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Resolves to whether anything was written. A kernel that refuses is only a problem to show: packets pass anyway. */
  async apply(config: FirewallConfig): Promise<boolean> {
    const families = config.fastPath === true ? config.families : [];
    const exists = (name: string): boolean => interfaceIndex(name) !== 0;
    const tables = families
      .map((family) => fastPathRuleset(config, family, fastUplinks(config, family).filter(exists)))
      .join('');
    // An interface that was made anew has another index, and has silently left the flowtable.
    const interfaces = families.flatMap((family) => [family.bridge ?? '', ...fastUplinks(config, family)]);
    const wanted = `${tables}${interfaces.map((name) => interfaceIndex(name))}`;
    const state = this.#watch.state();
    const isSame = wanted === this.#written.wanted && state === this.#written.state;
    if (isSame && performance.now() < this.#retryAtMs) return false;
    const refusal = tables === '' ? null : await this.#write(tables);
    this.#problems = refusal === null ? [] : [unavailable(refusal)];
    this.#retryAtMs = refusal === null ? Number.POSITIVE_INFINITY : performance.now() + RETRY_MS;
    const wrote = (tables !== '' && refusal === null) || (await this.remove());
    this.#written = { wanted, state: stateAfter(state, wrote ? 1 : 0) };
    return wrote;
  }

  /** Resolves to the reason if the tables cannot be had; else to null. */
  async #write(tables: string): Promise<string | null> {
    if (release().localeCompare(KERNEL_MIN, 'en', { numeric: true }) < 0)
      return `Linux ${release()} is too old.`;
    try {
      await output(this.#exec, ['nft', '-f', '-'], NO_TABLES + tables);
      return null;
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return error.refusal.text;
    }
  }

  /** Resolves to whether there were tables. Throws TsflannelError if nft fails. */
  async remove(): Promise<boolean> {
    if (FAMILIES.every((family) => this.#watch.lacksTable(family, FAST_PATH_TABLE[family]))) return false;
    await output(this.#exec, ['nft', '-f', '-'], NO_TABLES);
    return true;
  }
}

function unavailable(reason: string): Problem {
  return {
    code: 'fast-path-unavailable',
    severity: 'warning',
    text: `The fast path is off, and packets take the usual way: ${reason}`,
    fix: `Use Linux ${KERNEL_MIN} or later with the module nft_flow_offload, or start the agent with --fast-path=false.`,
  };
}

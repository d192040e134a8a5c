/**
 * Keeps the nftables tables of the fast path (fast-path-tables.ts) in the kernel. The tables are not compared with the
 * kernel's, but rewritten whenever any firewall rule of this host changes. Rewriting empties the flowtable, so every
 * connection has to pass the new rules.
 */

import { release } from 'node:os';
import { TsflannelError } from '../errors.ts';
import { FAMILIES, type Family } from '../net/ip.ts';
import type { Problem } from '../observe/status.ts';
import { interfaceIndex } from '../sys/libc.ts';
import { type Exec, runNft } from './exec.ts';
import { FAST_PATH_TABLE, fastPathRuleset, fastUplinks } from './fast-path-tables.ts';
import type { FirewallConfig } from './firewall.ts';
import { dropTable, FAMILY_WORDS } from './nft-text.ts';
import { type RulesetWatch, stateAfter } from './ruleset-watch.ts';

/** The oldest long-term kernel whose flowtables follow a changed route. An older one would stay on a dead path. */
const KERNEL_MIN = '5.15';
/** The pause before retrying tables that the kernel refused. The module nft_flow_offload may be loaded by then. */
const RETRY_MS = 30_000;
/** The script that removes all tables of the fast path, whether they are there or not. */
const DROP_TABLES = FAMILIES.flatMap((f) =>
  [FAMILY_WORDS[f].ip, 'netdev'].map((family) => dropTable(family, FAST_PATH_TABLE[f])),
).join('');

type Watch = Pick<RulesetWatch, 'state' | 'lacksTable'>;

/** Removes the fast path's tables without needing a RulesetWatch. Throws TsflannelError if nft refuses. */
export async function removeFastPathTables(run: Exec): Promise<void> {
  const { stdout } = await run(['nft', 'list', 'tables']);
  if (FAMILIES.some((family) => stdout.includes(` ${FAST_PATH_TABLE[family]}\n`)))
    await runNft(run, DROP_TABLES);
}

export class FastPath {
  readonly #exec: Exec;
  readonly #watch: Watch;
  /** The tables and interfaces of the last write, and the state of all rules right after it. */
  #written = { wanted: '', state: '' };
  #retryAtMs = Number.POSITIVE_INFINITY;
  #problems: readonly Problem[] = [];

  constructor(exec: Exec, watch: Watch) {
    this.#exec = exec;
    this.#watch = watch;
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Resolves to whether anything was written. If the kernel refuses the tables, that is only a warning: packets still pass. */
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

  /** Writes the tables. Resolves to null, or to the reason why this kernel does not take them. */
  async #write(tables: string): Promise<string | null> {
    if (release().localeCompare(KERNEL_MIN, 'en', { numeric: true }) < 0)
      return `Linux ${release()} is too old.`;
    try {
      await runNft(this.#exec, DROP_TABLES + tables);
      return null;
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return error.refusal.text;
    }
  }

  /** Removes the tables, and resolves to whether there were any. Asks the kernel, and starts no tool if there are none. */
  async remove(): Promise<boolean> {
    const areGone = (family: Family): boolean =>
      ([family, 'netdev'] as const).every((kind) => this.#watch.lacksTable(kind, FAST_PATH_TABLE[family]));
    if (FAMILIES.every(areGone)) return false;
    await runNft(this.#exec, DROP_TABLES);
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

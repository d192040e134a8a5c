/**
 * Keeps the tables of the fast path (fast-path-tables.ts) in the kernel. They are never compared, but replaced whenever
 * anybody has changed a rule: that empties the flowtable, so every connection has to pass the new rules.
 */

import { release } from 'node:os';
import { TsflannelError } from '../errors.ts';
import { FAMILIES } from '../net/ip.ts';
import type { Problem } from '../observe/status.ts';
import { interfaceIndex } from '../sys/libc.ts';
import { type Exec, runNft } from './exec.ts';
import { FAST_PATH_TABLE, fastPathRuleset, fastUplinks } from './fast-path-tables.ts';
import type { FirewallConfig } from './firewall.ts';
import { dropTable, FAMILY_WORDS } from './nft-text.ts';
import { type RulesetWatch, stateAfter } from './ruleset-watch.ts';

/** The oldest long-term kernel whose flowtables follow a changed route. An older one would stay on a dead path. */
const KERNEL_MIN = '5.15';
/** The pause before tables that were refused are tried again: the module may have been loaded since. */
const RETRY_MS = 30_000;
/** The script that removes all tables of the fast path, whether they are there or not. */
const DROP_TABLES = FAMILIES.flatMap((f) =>
  [FAMILY_WORDS[f].ip, 'netdev'].map((family) => dropTable(family, FAST_PATH_TABLE[f])),
).join('');

type Watch = Pick<RulesetWatch, 'state' | 'lacksTable'>;

/** Removes the tables of the fast path, and resolves to whether there were any. Throws TsflannelError if nft fails. */
export async function removeFastPathTables(run: Exec): Promise<boolean> {
  const { stdout } = await run(['nft', 'list', 'tables']);
  if (!FAMILIES.some((family) => stdout.includes(` ${FAST_PATH_TABLE[family]}\n`))) return false;
  await runNft(run, DROP_TABLES);
  return true;
}

export class FastPath {
  readonly #exec: Exec;
  readonly #watch: Watch;
  /** The tables and interfaces of the last write, and the state of all rules right after it. */
  #written = { wanted: '', state: '' };
  /** True while tables that an agent wrote may be in the kernel. Starts true: an earlier process may have left some. */
  #mayExist = true;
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
      this.#mayExist = true;
      await runNft(this.#exec, DROP_TABLES + tables);
      return null;
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return error.refusal.text;
    }
  }

  /** Removes the tables as `removeFastPathTables` does, but starts no tool if they are known to be gone. */
  async remove(): Promise<boolean> {
    // The watch can only be asked for the tables of the families ip and ip6, and not for those of netdev.
    if (!this.#mayExist && FAMILIES.every((f) => this.#watch.lacksTable(f, FAST_PATH_TABLE[f]))) return false;
    const existed = await removeFastPathTables(this.#exec);
    this.#mayExist = false;
    return existed;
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

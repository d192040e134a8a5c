/**
 * Decides when the nftables tables of the fast path (fast-path-tables.ts) are written. The tables are not compared with the
 * kernel's, but rewritten whenever any firewall rule of this host changes. Rewriting empties the flowtable, so every
 * connection has to pass the new rules.
 */

import { release } from 'node:os';
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { TsflannelError } from '../../../lib/errors.ts';
import { FAMILIES, type Family } from '../../../lib/net/ip.ts';
import type { Table } from '../../../linux/firewall/nft-description.ts';
import type { NftTables, TableClaim } from '../../../linux/firewall/nft-tables.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft-text.ts';
import { type RulesetWatch, stateAfter } from '../../../linux/firewall/ruleset-watch.ts';
import { interfaceIndex } from '../../../linux/syscalls/libc.ts';
import { type FirewallConfig, familyOf } from '../rules/config.ts';
import { FAST_PATH_TABLE, fastPathTables, fastUplinks } from '../rules/fast-path-tables.ts';

/** The oldest long-term kernel whose flowtables follow a changed route. An older one would stay on a dead path. */
const KERNEL_MIN = '5.15';
/** The pause before retrying tables that the kernel refused. The module nft_flow_offload may be loaded by then. */
const RETRY_MS = 30_000;

type Watch = Pick<RulesetWatch, 'state'>;

export class FastPath {
  readonly #claims: ReadonlyMap<Family, TableClaim>;
  readonly #watch: Watch;
  /** The tables and interfaces of the last write, and the state of all rules right after it. */
  #written = { wanted: '', state: '' };
  #retryAtMs = Number.POSITIVE_INFINITY;
  #problems: readonly Problem[] = [];

  constructor(tables: NftTables, watch: Watch) {
    this.#claims = new Map(
      FAMILIES.map((f) => [f, tables.claim(FAST_PATH_TABLE[f], [FAMILY_WORDS[f].ip, 'netdev'])]),
    );
    this.#watch = watch;
  }

  get problems(): readonly Problem[] {
    return this.#problems;
  }

  /** Resolves to whether anything was written. If the kernel refuses the tables, that is only a warning: packets still pass. */
  async apply(config: FirewallConfig): Promise<boolean> {
    const families = config.fastPath === true ? config.families : [];
    const exists = (name: string): boolean => interfaceIndex(name) !== 0;
    const tables = new Map(
      families.map((family) => [
        familyOf(family),
        fastPathTables(config, family, fastUplinks(config, family).filter(exists)),
      ]),
    );
    // An interface that was recreated has another index, and has silently left the flowtable.
    const interfaces = families.flatMap((family) => [family.bridge ?? '', ...fastUplinks(config, family)]);
    const wanted = JSON.stringify([[...tables], interfaces.map((name) => interfaceIndex(name))]);
    const state = this.#watch.state();
    const isSame = wanted === this.#written.wanted && state === this.#written.state;
    if (isSame && performance.now() < this.#retryAtMs) return false;
    let failure: string | null = null;
    let writes = 0;
    for (const [family, claim] of this.#claims) {
      const result = await write(claim, tables.get(family) ?? []);
      failure ??= result.failure;
      writes += Number(result.wrote);
    }
    this.#problems = failure === null ? [] : [unavailable(failure)];
    this.#retryAtMs = failure === null ? Number.POSITIVE_INFINITY : performance.now() + RETRY_MS;
    this.#written = { wanted, state: stateAfter(state, writes) };
    return writes > 0;
  }

  /** Removes the tables. Throws TsflannelError if nft fails. */
  async remove(): Promise<void> {
    for (const claim of this.#claims.values()) await write(claim, []);
  }
}

/** Writes the tables. If this kernel does not take them, it removes the earlier ones and gives the reason. */
async function write(
  claim: TableClaim,
  tables: readonly Table[],
): Promise<{ wrote: boolean; failure: string | null }> {
  let failure: string | null = null;
  if (tables.length > 0) {
    const isTooOld = release().localeCompare(KERNEL_MIN, 'en', { numeric: true }) < 0;
    if (isTooOld) failure = `Linux ${release()} is too old.`;
    else if (await claim.overwrite(tables)) return { wrote: true, failure };
    else if (claim.error instanceof TsflannelError) failure = claim.error.refusal.text;
    else throw claim.error;
  }
  const wrote = await claim.overwrite([]);
  if (claim.error !== null) throw claim.error;
  return { wrote, failure };
}

function unavailable(reason: string): Problem {
  return problem('fast-path-unavailable', { reason, kernelMin: KERNEL_MIN });
}

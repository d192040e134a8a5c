/**
 * The one owner of tsflannel's nftables tables. A feature claims a table name and describes what it wants there; the owner
 * writes what differs, repairs it after kernel events, and removes it. Tables stay in the kernel when the agent stops, and
 * a claim changes nothing until its first `set`.
 *
 * A table is listed after each write, and is intact for as long as it lists the same. An intact table that needs only other
 * elements gets those; any other is replaced whole. Each write is one transaction, so there is no moment without rules.
 */
import { isDeepStrictEqual } from 'node:util';
import { Worker } from '../../lib/worker.ts';
import { type Exec, runNft } from './exec.ts';
import { elementChanges, hasShapeOf, type Listing, parseListing, spelledAlike } from './nft-compare.ts';
import {
  TABLE_FAMILIES,
  TABLE_NAMES,
  type Table,
  type TableFamily,
  type TableName,
} from './nft-description.ts';
import { dropTable, tableText } from './nft-text.ts';
import type { RulesetWatch } from './ruleset-watch.ts';

/** The pause before tables that nft or the kernel refused are tried again. */
const RETRY_MS = 5_000;

type Watch = Pick<RulesetWatch, 'generation' | 'lacksTable' | 'onChange'>;

/** A feature's hold on the tables of one name. Its failures affect no other claim. */
export interface TableClaim {
  /**
   * Brings the kernel to these tables, at most one for each family, and removes the claim's tables of other families. Never
   * rejects: see `error`. Resolves to whether anything was written since the previous call, repairs included.
   */
  set(tables: readonly Table[]): Promise<boolean>;
  /** Whether the kernel has the tables of the last call. */
  readonly isApplied: boolean;
  /** Why the last write failed, usually a TsflannelError; null if it did not. The kernel keeps the earlier tables. */
  readonly error: unknown;
}

/** Like `claim.set`, but rejects if the write fails. */
export async function setOrThrow(claim: TableClaim, tables: readonly Table[]): Promise<boolean> {
  const wrote = await claim.set(tables);
  if (claim.error !== null) throw claim.error;
  return wrote;
}

interface Claim {
  readonly name: TableName;
  readonly families: readonly TableFamily[];
  /** Null until the feature has said what it wants. */
  wanted: readonly Table[] | null;
  /** For each family, the description that the kernel is known to have, and how nft lists it. */
  readonly held: Map<TableFamily, { readonly table: Table; readonly listing: Listing }>;
  hasWritten: boolean;
  isApplied: boolean;
  error: unknown;
}

export class NftTables {
  readonly #exec: Exec;
  readonly #watch: Watch | null;
  readonly #claims: Claim[] = [];
  #repairer: Worker | null = null;
  #queue: Promise<unknown> = Promise.resolve();

  /** Without a watch, nft is also started to learn that a table does not exist. */
  constructor(exec: Exec, watch: Watch | null) {
    this.#exec = exec;
    this.#watch = watch;
  }

  /** Claims the tables of this name in these families. */
  claim(name: TableName, families: readonly TableFamily[] = TABLE_FAMILIES): TableClaim {
    const state = { wanted: null, hasWritten: false, isApplied: false, error: null };
    const claim: Claim = { name, families, held: new Map(), ...state };
    this.#claims.push(claim);
    const set = async (wanted: readonly Table[]): Promise<boolean> => {
      Object.assign(claim, { wanted, isApplied: false });
      await this.#enqueue(() => this.#sync(claim));
      const { hasWritten } = claim;
      claim.hasWritten = false;
      return hasWritten;
    };
    return {
      set,
      get isApplied() {
        return claim.isApplied;
      },
      get error() {
        return claim.error;
      },
    };
  }

  /** Repairs all tables after each change of this host's rules, and retries failed writes, until the result is closed. */
  keepRepaired(): { close(): Promise<void> } {
    const run = async (): Promise<void> => {
      for (const claim of this.#claims) await this.#enqueue(() => this.#sync(claim));
    };
    // A run never fails: each claim keeps its own error.
    const repairer = new Worker({ run, onError: () => undefined });
    const unsubscribe = this.#watch?.onChange(() => repairer.wake());
    this.#repairer = repairer;
    return {
      close: async () => {
        unsubscribe?.();
        await repairer.close();
        await this.#queue;
      },
    };
  }

  /** Removes the tables of tsflannel that no claim wants, except those named `kept`. Throws TsflannelError. */
  removeUnwanted(kept: TableName): Promise<void> {
    return this.#enqueue(async () => {
      const present = (await this.#exec(['nft', 'list', 'tables'])).stdout.split('\n');
      const isWanted = (family: TableFamily, name: TableName): boolean =>
        this.#claims.some(
          (claim) => claim.name === name && claim.wanted?.some((one) => one.family === family),
        );
      const script = TABLE_NAMES.filter((name) => name !== kept).flatMap((name) =>
        TABLE_FAMILIES.filter(
          (family) => present.includes(`table ${family} ${name}`) && !isWanted(family, name),
        ).map((family) => dropTable(family, name)),
      );
      if (script.length > 0) await runNft(this.#exec, script.join(''));
    });
  }

  /** The text of any table, also a foreign one. Null if there is none; empty if nft cannot list it. */
  async list(family: TableFamily, name: string): Promise<string | null> {
    if (this.#watch?.lacksTable(family, name)) return null;
    const { code, stdout } = await this.#exec(['nft', '--stateless', 'list', 'table', family, name]);
    if (code === 0) return stdout;
    return this.#watch === null ? null : '';
  }

  async #sync(claim: Claim): Promise<void> {
    const { wanted } = claim;
    if (wanted === null) return;
    try {
      // A change of elements fails if another program has just damaged the table. The second attempt replaces the table.
      if (!(await this.#write(claim, wanted))) await this.#write(claim, wanted);
      Object.assign(claim, { isApplied: claim.wanted === wanted, error: null });
    } catch (error) {
      Object.assign(claim, { isApplied: false, error });
      this.#repairer?.wake(RETRY_MS);
    }
  }

  /** Writes what differs, in one transaction. Resolves to false if a change of elements did not give the wanted table. */
  async #write(claim: Claim, wanted: readonly Table[]): Promise<boolean> {
    const { name, held } = claim;
    /** The tables to write, each with its listing's frame if only elements change. */
    const changed = new Map<Table, string | null>();
    let script = '';
    for (const family of claim.families) {
      const table = wanted.find((one) => one.family === family);
      const changes = table !== undefined ? await this.#elementChanges(claim, table) : null;
      if (table === undefined) {
        const exists = this.#watch
          ? !this.#watch.lacksTable(family, name)
          : (await this.list(family, name)) !== null;
        if (exists) script += dropTable(family, name);
      } else if (changes === null) {
        script += dropTable(family, name) + tableText(name, table);
        changed.set(table, null);
      } else if (changes.length > 0) {
        // The session and the cache of listings recognise a table by the first line.
        script += `table ${family} ${name}\n${changes.join('\n')}\n`;
        changed.set(table, held.get(family)?.listing.frame ?? null);
      }
    }
    if (script === '') return true;
    const generation = this.#watch?.generation();
    for (const { family } of changed.keys()) held.delete(family);
    try {
      await runNft(this.#exec, script);
    } catch (error) {
      if ([...changed.values()].every((frame) => frame === null)) throw error;
      return false;
    }
    claim.hasWritten = true;
    let isRight = true;
    for (const [table, frame] of changed) {
      const listing = parseListing((await this.list(table.family, name)) ?? '', table);
      // Somebody else may have damaged the table between the write and the listing, which must then not be remembered.
      const wasAlone = generation !== undefined && this.#watch?.generation() === generation + 1;
      const isIntact =
        (frame === null || frame === listing.frame) && (hasShapeOf(listing, table) || wasAlone);
      if (isIntact) held.set(table.family, { table, listing });
      else isRight &&= frame === null;
    }
    return isRight;
  }

  /** The commands that bring the kernel's table to `table`; null if it has to be replaced. */
  async #elementChanges({ name, held }: Claim, table: Table): Promise<readonly string[] | null> {
    const text = await this.list(table.family, name);
    if (text === null) return null;
    const known = held.get(table.family);
    const listing = parseListing(text, known?.table ?? table);
    if (known !== undefined && isDeepStrictEqual(listing, known.listing))
      return elementChanges(name, known.table, table);
    if (!spelledAlike(listing, name, table)) return null;
    held.set(table.family, { table, listing });
    return [];
  }

  #enqueue<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#queue.then(work);
    this.#queue = result.catch(() => undefined);
    return result;
  }
}

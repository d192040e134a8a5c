/**
 * Maintains our nftables tables of one address family. Lists a table, compares it with the one that we want, and changes it
 * in one transaction if it differs, so there is no moment without rules. A table that is as we left it, and needs only other
 * elements in its sets, gets those; any other is replaced whole. A future nft may print a rule differently from how we
 * write it, so each table is listed once after it was replaced, and that text counts as correct too.
 */
import type { Family } from '../net/ip.ts';
import { type Exec, runNft } from './exec.ts';
import { elementChanges } from './nft-elements.ts';
import { dropTable, FAMILY_WORDS } from './nft-text.ts';
import type { RulesetWatch } from './ruleset-watch.ts';

/** The part of RulesetWatch that queries the kernel without starting nft; null if there is no RulesetWatch. */
type Watch = Pick<RulesetWatch, 'generation' | 'lacksTable'> | null;

export class Nftables {
  readonly #exec: Exec;
  readonly #ip: string;
  readonly #family: Family;
  readonly #watch: Watch;
  /** For each table, the last text that we wrote or found correct, and how nft prints that text, which may differ in spelling. */
  readonly #spelling = new Map<string, { readonly wanted: string; readonly printed: string }>();

  constructor(exec: Exec, family: Family, watch: Watch) {
    this.#exec = exec;
    this.#ip = FAMILY_WORDS[family].ip;
    this.#family = family;
    this.#watch = watch;
  }

  /** Brings a table to the text `wanted`; an empty text removes it. Resolves to whether anything was written. */
  async apply(table: string, wanted: string): Promise<boolean> {
    const printed = normal(await this.list(table));
    const last = this.#spelling.get(table);
    if (wanted === last?.wanted && printed === last.printed) return false;
    const expected = normal(wanted);
    const isAsLeft = last !== undefined && printed === normal(last.wanted);
    if (printed === expected || (isAsLeft && (await this.#changeElements(table, last.wanted, wanted)))) {
      this.#spelling.set(table, { wanted, printed: expected });
      return printed !== expected;
    }
    const before = this.#watch?.generation();
    await runNft(this.#exec, dropTable(this.#ip, table) + wanted);
    if (wanted === '') return true;
    const made = normal(await this.list(table));
    // If somebody else has changed rules meanwhile, the listing may show a damaged table, which must not be remembered.
    const isOurs = before === undefined || this.#watch?.generation() === before + 1;
    if (isOurs) this.#spelling.set(table, { wanted, printed: made });
    else this.#spelling.delete(table);
    return true;
  }

  /**
   * Adds and deletes the elements by which `wanted` differs from the table's text `held`. Resolves to whether the table is
   * as wanted afterwards. The listing decides that, not nft's exit code: somebody may have changed the table meanwhile.
   */
  async #changeElements(table: string, held: string, wanted: string): Promise<boolean> {
    const script = elementChanges(this.#ip, table, held, wanted);
    if (script === null) return false;
    await this.#exec(['nft', '-f', '-'], script);
    return normal(await this.list(table)) === normal(wanted);
  }

  /** The text of any table, ours or not. Empty where there is none, or where it cannot be read. */
  async list(table: string): Promise<string> {
    if (this.#watch?.lacksTable(this.#family, table)) return '';
    const { code, stdout } = await this.#exec(['nft', '--stateless', 'list', 'table', this.#ip, table]);
    return code === 0 ? stdout : '';
  }
}

/**
 * The text of a table without the known differences between versions of nft: the order and count of elements, two spellings
 * that came after 1.0.6, and white space.
 */
function normal(text: string): string {
  return text
    .replace(/\{ ([^{}]*) \}/g, (_, elements: string) => `{ ${elements.split(/,\s+/).sort().join()} }`)
    .replace(/# count \d+$/gm, '')
    .replaceAll('tcp flags & (syn | rst) == syn', 'tcp flags syn / syn,rst')
    .replace(/ snat ip6? prefix /g, ' snat prefix ')
    .replaceAll(' check missing', ' oif missing')
    .replace(/\s+/g, ' ')
    .trim();
}

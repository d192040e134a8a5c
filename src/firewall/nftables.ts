/**
 * Keeps our nftables tables of one address family at what is wanted. A table is read as nft prints it and compared
 * without white space and counts; what differs is replaced whole, in one transaction, so there is no moment without
 * rules. Never touches another table. An nft that spells a rule in its own way is asked once what it made of ours, and
 * believed from then on; but not where somebody may have damaged it before it was asked.
 */
import type { Family } from '../net/ip.ts';
import { type Exec, output } from './exec.ts';
import { dropTable, FAMILY_WORDS } from './nft-text.ts';
import type { RulesetWatch } from './ruleset-watch.ts';

/** Answers without a process what the kernel can say of the rules. Null where only the tools are asked. */
type Watch = Pick<RulesetWatch, 'generation' | 'lacksTable'> | null;

export class Nftables {
  readonly #exec: Exec;
  readonly #ip: string;
  readonly #family: Family;
  readonly #watch: Watch;
  /** The text that was written last and how the tool prints it, by table. */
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
    if (printed === normal(wanted)) return false;
    const spelling = this.#spelling.get(table);
    if (wanted === spelling?.wanted && printed === spelling.printed) return false;
    const before = this.#watch?.generation();
    await output(this.#exec, ['nft', '-f', '-'], dropTable(this.#ip, table) + wanted);
    if (wanted === '') return true;
    const made = normal(await this.list(table));
    // If somebody else wrote as well, what was printed may be what is left of our table, and not its spelling.
    const isOurs = before === undefined || this.#watch?.generation() === before + 1;
    if (isOurs) this.#spelling.set(table, { wanted, printed: made });
    else this.#spelling.delete(table);
    return true;
  }

  /** Throws TsflannelError where nft does not run. */
  async check(): Promise<void> {
    await output(this.#exec, ['nft', 'list', 'tables']);
  }

  /** The text of any table, ours or not. Empty where there is none, or where it cannot be read. */
  async list(table: string): Promise<string> {
    if (this.#watch?.lacksTable(this.#family, table)) return '';
    const { code, stdout } = await this.#exec(['nft', '--stateless', 'list', 'table', this.#ip, table]);
    return code === 0 ? stdout : '';
  }
}

function normal(text: string): string {
  return text.replace(/\s+/g, ' ').trim();
}

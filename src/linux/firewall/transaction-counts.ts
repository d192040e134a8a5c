/** Counts the nftables transactions that touch each subject, as transaction.ts defines them. Pure. */
import { NFPROTO } from '../netlink/firewall/nftables.ts';
import type { NftablesEvent } from '../netlink/firewall/nftables-events.ts';
import { CONTAINER_TABLES, TABLE_FAMILIES } from './nft/nft-description.ts';
import { SERVICES, subjectOf, Transaction } from './transaction.ts';

/** The subject of every transaction that touches more than `CONTAINER_SUBJECTS`. */
export const HOST = 'host';
/** The subjects that change with containers. The host's own rules do not depend on them. */
const CONTAINER_SUBJECTS: ReadonlySet<string> = new Set([...subjectsOf(CONTAINER_TABLES), SERVICES]);

export class TransactionCounts {
  readonly #counts = new Map<string, number>();
  /** The transaction whose end has not arrived yet. */
  #pending = new Transaction();
  /** The chains of `ignore`, by the subject of their table. */
  readonly #ignored = new Map<string, readonly string[]>();
  #losses = 0;

  /** A subject's count. Lost events raise it by two, so that they never look like a single expected write. */
  of(subject: string): number {
    return (this.#counts.get(subject) ?? 0) + 2 * this.#losses;
  }

  /** Leaves out the changes to these chains of a table `filter`, until anything else in that table changes. */
  ignore(family: number, chains: readonly string[]): void {
    this.#ignored.set(subjectOf(family, 'filter'), chains);
  }

  add(event: NftablesEvent): void {
    const { family, table, chain } = event;
    const isIgnored = table === 'filter' && this.#ignored.get(subjectOf(family, table))?.includes(chain);
    if (!isIgnored) this.#pending.add(event);
  }

  commit(): void {
    const { subjects } = this.#pending;
    this.#pending = new Transaction();
    for (const subject of subjects.isSubsetOf(CONTAINER_SUBJECTS) ? subjects : [...subjects, HOST]) {
      this.#counts.set(subject, (this.#counts.get(subject) ?? 0) + 1);
      this.#ignored.delete(subject);
    }
  }

  noteLoss(): void {
    this.#pending = new Transaction();
    this.#ignored.clear();
    this.#losses += 1;
  }
}

/** The subjects of these tables in all families. */
export function subjectsOf(tables: readonly string[]): readonly string[] {
  return tables.flatMap((table) => TABLE_FAMILIES.map((family) => subjectOf(NFPROTO[family], table)));
}

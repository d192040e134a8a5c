/**
 * Sums up the events of one nftables transaction as the subjects that have to be read again. Every change to a table or chain
 * of tsflannel counts. What no decision depends on does not: the elements of foreign sets, and kube-proxy's routine. Pure.
 */
import { NFT_MSG } from '../netlink/nftables.ts';
import type { NftablesEvent } from '../netlink/nftables-events.ts';
import { isRewrittenAtSync, KUBE_PROXY_TABLE, leadsToEndpoints, selectsServices } from './kube-proxy.ts';
import { IPTABLES_TABLES } from './nft-chains.ts';
import { isOwnTable, SCOPE_TABLE } from './nft-description.ts';

/** The subject for the addresses and ports of Services in iptables. */
export const SERVICES = 'services';

/** The subject for a table. All that are neither tsflannel's nor iptables' share one. `family` is a value of `NFPROTO`. */
export function subjectOf(family: number, table: string): string {
  return isOwnTable(table) || IPTABLES_TABLES.includes(table) ? `${family} ${table}` : 'other';
}

export class Transaction {
  readonly #subjects = new Set<string>();
  /** How many rules each of kube-proxy's chains has gained. One that keeps its length was only written again. */
  readonly #growth = new Map<string, { readonly subject: string; rules: number }>();

  get subjects(): ReadonlySet<string> {
    const resized = [...this.#growth.values()].filter(({ rules }) => rules !== 0);
    return new Set([...this.#subjects, ...resized.map(({ subject }) => subject)]);
  }

  add(event: NftablesEvent): void {
    const { type, family, table, chain } = event;
    if (isIrrelevant(event)) return;
    const isRule = type === NFT_MSG.newRule || type === NFT_MSG.delRule;
    if (table === 'nat' && selectsServices(chain)) this.#subjects.add(SERVICES);
    else if (isRule && IPTABLES_TABLES.includes(table) && isRewrittenAtSync(chain)) this.#countRule(event);
    else this.#subjects.add(subjectOf(family, table));
  }

  #countRule({ type, family, table, chain }: NftablesEvent): void {
    const subject = subjectOf(family, table);
    const key = `${subject} ${chain}`;
    const growth = this.#growth.get(key) ?? { subject, rules: 0 };
    growth.rules += type === NFT_MSG.newRule ? 1 : -1;
    this.#growth.set(key, growth);
  }
}

function isIrrelevant({ type, table, chain }: NftablesEvent): boolean {
  if (type === NFT_MSG.newSetElem || type === NFT_MSG.delSetElem) return !isOwnTable(table);
  if (table === KUBE_PROXY_TABLE) return type !== NFT_MSG.newTable && type !== NFT_MSG.delTable;
  if (table === 'nat') return leadsToEndpoints(chain);
  return table.startsWith(SCOPE_TABLE);
}

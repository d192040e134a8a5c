/**
 * Reduces the events of one nftables transaction to its *subjects*: the tables, or groups of tables, that have to
 * be read again. Every change to a table or chain of tsflannel counts. Changes on which no decision depends are
 * ignored: the elements of foreign sets, and kube-proxy's routine rewrites. Pure.
 */
import { NFT_MSG } from '../netlink/firewall/nftables.ts';
import type { NftablesEvent } from '../netlink/firewall/nftables-events.ts';
import { isRewrittenAtSync, KUBE_PROXY_TABLE, leadsToEndpoints, selectsServices } from './kube-proxy.ts';
import { IPTABLES_TABLES } from './nft/nft-chains.ts';
import { isOwnTable, SCOPE_TABLE } from './nft/nft-description.ts';

/** The subject for kube-proxy's iptables chains that match the addresses and ports of Kubernetes Services. */
export const SERVICES = 'services';

/**
 * The subject for a table. All tables that are neither tsflannel's nor iptables' share the subject `other`. `family` is
 * a value of `NFPROTO`.
 */
export function subjectOf(family: number, table: string): string {
  return isOwnTable(table) || IPTABLES_TABLES.includes(table) ? `${family} ${table}` : 'other';
}

export class Transaction {
  readonly #subjects = new Set<string>();
  /**
   * For each of kube-proxy's chains, the sum of the added rules' hashes less that of the deleted ones. A sum ignores
   * the order of the rules, which differs with each sync.
   */
  readonly #balances = new Map<string, { readonly subject: string; sum: number }>();

  get subjects(): ReadonlySet<string> {
    const changed = [...this.#balances.values()].filter(({ sum }) => sum !== 0);
    return new Set([...this.#subjects, ...changed.map(({ subject }) => subject)]);
  }

  add(event: NftablesEvent): void {
    if (isIrrelevant(event)) return;
    const { type, family, table, chain, ruleHash } = event;
    const subject = table === 'nat' && selectsServices(chain) ? SERVICES : subjectOf(family, table);
    if (ruleHash === null || !IPTABLES_TABLES.includes(table) || !isRewrittenAtSync(chain)) {
      this.#subjects.add(subject);
      return;
    }
    const key = `${subject} ${chain}`;
    const balance = this.#balances.get(key) ?? { subject, sum: 0 };
    balance.sum += type === NFT_MSG.newRule ? ruleHash : -ruleHash;
    this.#balances.set(key, balance);
  }
}

function isIrrelevant({ type, table, chain }: NftablesEvent): boolean {
  if (type === NFT_MSG.newSetElem || type === NFT_MSG.delSetElem) return !isOwnTable(table);
  if (table === KUBE_PROXY_TABLE) return type !== NFT_MSG.newTable && type !== NFT_MSG.delTable;
  if (table === 'nat') return leadsToEndpoints(chain);
  return table.startsWith(SCOPE_TABLE);
}

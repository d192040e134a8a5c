/**
 * Recognises kube-proxy's table and chains by name. Their rules grow with the number of Services, and change with each
 * endpoint. Pure.
 */
import type { Family } from '../../lib/net/ip.ts';
import { FAMILY_WORDS } from './nft/nft-text.ts';
import type { Ruleset } from './read/ruleset.ts';

/** kube-proxy's table in its nftables mode. */
export const KUBE_PROXY_TABLE = 'kube-proxy';
/**
 * In kube-proxy's iptables mode, the chain of the table `nat` that has a rule for each Service and leads to all other
 * chains of the Services.
 */
export const SERVICES_CHAIN = 'KUBE-SERVICES';

/** Whether kube-proxy runs in its nftables mode. Its table is not read once it is large. */
export function hasProxyTable({ nftables, skippedTables = [] }: Ruleset, version: Family): boolean {
  const { ip } = FAMILY_WORDS[version];
  return (
    skippedTables.includes(`${ip} ${KUBE_PROXY_TABLE}`) ||
    nftables.some(({ family, table }) => family === ip && table === KUBE_PROXY_TABLE)
  );
}

/** Whether a chain of the table `nat` only passes connections on to the endpoints of one Service. */
export function leadsToEndpoints(chain: string): boolean {
  return /^KUBE-(SVC|SVL|SEP|EXT|XLB)-/.test(chain);
}

/** Whether a chain of the table `nat` selects the addresses, ports or clients of Services. */
export function selectsServices(chain: string): boolean {
  return chain === SERVICES_CHAIN || chain === 'KUBE-NODEPORTS' || chain.startsWith('KUBE-FW-');
}

/** Whether kube-proxy may write a chain again at each sync, although it has not changed. */
export function isRewrittenAtSync(chain: string): boolean {
  return chain.startsWith('KUBE-');
}

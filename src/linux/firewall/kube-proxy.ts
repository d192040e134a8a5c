/** The names of kube-proxy's rules, which grow with a cluster's Services and change with each endpoint. Pure. */

/** kube-proxy's table in its nftables mode. */
export const KUBE_PROXY_TABLE = 'kube-proxy';
/**
 * The chain of the table `nat` that has a rule for each Service in the iptables mode, and leads to all their other
 * chains.
 */
export const SERVICES_CHAIN = 'KUBE-SERVICES';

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

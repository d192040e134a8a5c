/**
 * flannel's masquerade rules as an nftables chain, for a host that cannot use iptables' table `nat`. Other hosts get
 * these rules from iptables/flannel-chains.ts. Pure.
 */
import { POSTROUTING } from '../../../../linux/firewall/hooks.ts';
import { hasMark, KUBE_PROXY_MASQUERADE } from '../../../../linux/firewall/marks.ts';
import { baseChain, type Chain } from '../../../../linux/firewall/nft/nft-description.ts';
import { MULTICAST } from '../config.ts';
import { masquerades } from '../iptables/flannel-chains.ts';
import type { Context } from './table-context.ts';

export const NFT_MASQUERADE_CHAIN = 'tsf-flannel-nat';

export function flannelNatChain({ config, family: { network, subnet }, ip, f }: Context): readonly Chain[] {
  if (!config.flannelRules || !masquerades(config)) return [];

  const masquerade = config.randomFully ? 'masquerade fully-random' : 'masquerade';
  return [
    baseChain(NFT_MASQUERADE_CHAIN, POSTROUTING.flannelNat, [
      // Do not masquerade packets that kube-proxy will masquerade itself, packets from this node's pods to the pod
      // network, or packets to this node's pods.
      `${hasMark(KUBE_PROXY_MASQUERADE)} return`,
      `${ip} saddr ${subnet} ${ip} daddr ${network} return`,
      `${ip} daddr ${subnet} return`,
      // The rest leaves the pod network, or enters it for a pod of another node.
      `${ip} saddr ${network} ${ip} daddr != ${MULTICAST[f]} ${masquerade}`,
      `${ip} saddr != ${network} ${ip} daddr ${network} ${masquerade}`,
    ]),
  ];
}

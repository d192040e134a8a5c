/** Chooses between iptables-nft and iptables-legacy, for the agent and for `doctor`. Pure. */
import type { ChainTable } from '../../../../linux/firewall/iptables/iptables-text.ts';
import { hasDockerRules } from './iptables-filter.ts';

/** The chain that the kubelet creates with its node's default variant. */
export const KUBELET_CHAIN = 'KUBE-KUBELET-CANARY';

/**
 * The iptables variant that the host uses: the first whose `filter` table has Docker's chains, or else the first
 * with the kubelet's chain, or else the first of all.
 */
export function usedVariant<T>(variants: readonly T[], filterOf: (variant: T) => ChainTable): T | undefined {
  return (
    variants.find((variant) => hasDockerRules(filterOf(variant))) ??
    variants.find((variant) => filterOf(variant).has(KUBELET_CHAIN)) ??
    variants[0]
  );
}

/** Chooses between iptables-nft and iptables-legacy, for the agent and for `doctor`. Pure. */
import type { ChainTable } from './iptables-text.ts';

/** The suffixes of the iptables commands, in the order in which they are read: the host's default comes first. */
export const IPTABLES_VARIANTS: readonly string[] = ['', '-legacy', '-nft'];

/** The chains that Docker creates at its start, the second since version 28. It never removes them. */
const DOCKER_CHAINS = ['DOCKER', 'DOCKER-FORWARD'];
/** The chain that the kubelet creates with its node's default variant. */
export const KUBELET_CHAIN = 'KUBE-KUBELET-CANARY';

/** Whether Docker has its chains in this table, which means that it accepts its containers' outgoing packets here. */
export function hasDockerRules(table: ChainTable): boolean {
  return DOCKER_CHAINS.some((name) => table.has(name));
}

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

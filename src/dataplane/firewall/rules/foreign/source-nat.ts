/** The source NAT of other programs, as find-source-nat.ts lists it. Pure. */
import type { Condition, ForeignRule } from './foreign-rule.ts';

export type NatRuntime = 'docker' | 'podman' | 'cni' | 'kubernetes';

/** A rule that may translate sources. Its conditions include those of the jumps that lead to it. */
export interface SourceNat extends ForeignRule {
  readonly chain: string;
  /** The conditions of each earlier return or accept, whose packets do not get to this rule. */
  readonly exemptions: readonly (readonly Condition[])[];
  /** Where the rule was found. In the agent, `iptables` is the variant (legacy or nft) that holds the agent's rules. */
  readonly origin: 'iptables' | 'other-variant' | 'nft';
  /** The container runtime that has written the rule; null for any other program. */
  readonly runtime: NatRuntime | null;
}

/** The source NAT of one address family. */
export interface HostSourceNat {
  readonly rules: readonly SourceNat[];
  /** Whether all rules were read. If not, the host may have further ones. */
  readonly isComplete: boolean;
}

/** Whether a rule has the condition `! -o BRIDGE` for one of these bridges, as Docker's masquerade rules do. */
export function isForBridge({ conditions }: ForeignRule, bridges: readonly string[]): boolean {
  return conditions.some(
    ({ field, values, isNegated }) =>
      field === 'out' && isNegated && values?.every((name) => bridges.includes(name)),
  );
}

/**
 * Whether a rule is source NAT directly in POSTROUTING, with origin `iptables`, and has only the kinds of condition
 * listed in `forms`, such as `src` or `!dst`.
 */
export function isPlainRule(
  { origin, chain, action, conditions }: SourceNat,
  forms: readonly string[],
): boolean {
  const isPlain = ({ field, values, isNegated }: Condition): boolean =>
    values !== null && forms.includes(isNegated ? `!${field}` : field);
  return (
    origin === 'iptables' && chain === 'POSTROUTING' && action.kind === 'snat' && conditions.every(isPlain)
  );
}

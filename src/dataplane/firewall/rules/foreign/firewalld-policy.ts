/** The firewalld policies that allow forwarding to containers. The administrator adds them. */

/** The nftables table in which firewalld keeps its rules. */
export const FIREWALLD_TABLE = 'firewalld';
/** The policy for Docker's zone. */
export const POLICY_NAME = 'tsflannel';
/** The policy for bridges outside Docker's zone. */
export const RANGES_POLICY_NAME = 'tsflannel-ranges';
/** The zone for the bridges outside Docker's zone, in firewalld 2. */
export const BRIDGES_ZONE_NAME = 'tsflannel-bridges';

/** The chain that firewalld creates for a policy. */
export function policyChain(policy: string): string {
  return `filter_FWD_policy_${policy}`;
}

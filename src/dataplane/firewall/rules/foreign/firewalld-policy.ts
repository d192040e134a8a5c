/** The firewalld policies that allow forwarding to containers. The administrator adds them. */

/** The nftables table in which firewalld keeps its rules. */
export const FIREWALLD_TABLE = 'firewalld';
/** The name of the policy for Docker's zone, and of its file: `firewall-cmd --new-policy-from-file` uses the file's name. */
export const POLICY_NAME = 'tsflannel';
/** The path at which the packages install the policy. */
export const POLICY_FILE: string = `/usr/share/tsflannel/firewalld/${POLICY_NAME}.xml`;
/** The policy for bridges outside Docker's zone. It has no file, because it lists the cluster's ranges. */
export const RANGES_POLICY_NAME = 'tsflannel-ranges';
/** The zone for those bridges in firewalld 2. */
export const BRIDGES_ZONE_NAME = 'tsflannel-bridges';

/** The chain that firewalld creates for a policy. */
export function policyChain(policy: string): string {
  return `filter_FWD_policy_${policy}`;
}

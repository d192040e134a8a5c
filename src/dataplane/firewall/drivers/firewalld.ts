/**
 * Detects our firewalld policy. firewalld rejects packets forwarded to Docker's bridges unless a policy
 * allows them. Docker 28 and later create such a policy; for older versions the administrator adds ours. Our
 * policy allows any sender, so while it is installed the ingress filter must block traffic from outside the
 * cluster.
 */
import { lstatSync } from 'node:fs';
import { type Exec, isCrash } from '../../../linux/firewall/exec.ts';
import { terseListing } from '../../../linux/firewall/nft/nft-text.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { POLICY_NAME, policyChain } from '../rules/foreign/firewalld-policy.ts';

/**
 * A dangling link that systemd keeps while firewalld runs. Our container sees it, because it mounts the
 * host's /run.
 */
const RUNNING_MARKER = '/run/systemd/units/invocation:firewalld.service';

/** The bridges that our firewalld policy opens to any sender; empty if the policy is not in force. */
export async function openedByPolicy(run: Exec): Promise<readonly string[]> {
  if (lstatSync(RUNNING_MARKER, { throwIfNoEntry: false }) === undefined) return [];
  try {
    const { code } = await run(['nft', '--terse', terseListing('inet firewalld', policyChain(POLICY_NAME))]);
    return code === 0 ? DOCKER_BRIDGES : [];
  } catch (error) {
    // The policy may be in force, so the bridges need their filter.
    if (isCrash(error)) return DOCKER_BRIDGES;
    throw error;
  }
}

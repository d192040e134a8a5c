/**
 * Detects our firewalld policy. firewalld rejects packets forwarded to Docker's bridges unless a policy
 * allows them. Docker 28 and later create such a policy; for older versions the administrator adds ours. Our
 * policy allows any sender, so while it is installed the ingress filter must block traffic from outside the
 * cluster.
 */
import { lstatSync } from 'node:fs';
import type { RulesReader } from '../../../linux/firewall/read/rules-reader.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { FIREWALLD_TABLE, POLICY_NAME, policyChain } from '../rules/foreign/firewalld-policy.ts';

/**
 * A dangling link that systemd keeps while firewalld runs. Our container sees it, because it mounts the
 * host's /run.
 */
const RUNNING_MARKER = '/run/systemd/units/invocation:firewalld.service';

/** The bridges that our firewalld policy opens to any sender; empty if the policy is not in force. */
export async function openedByPolicy(reader: RulesReader): Promise<readonly string[]> {
  if (lstatSync(RUNNING_MARKER, { throwIfNoEntry: false }) === undefined) return [];
  const table = await reader.nft.table('inet', FIREWALLD_TABLE);
  if (table === null) return [];
  // If nft cannot list the table, the policy may be in force, so the bridges need their filter.
  const mayBeOpen =
    table.unlisted.length > 0 || table.chains.some(({ name }) => name === policyChain(POLICY_NAME));
  return mayBeOpen ? DOCKER_BRIDGES : [];
}

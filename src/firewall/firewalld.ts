/**
 * firewalld rejects what is forwarded to Docker's bridges, unless a policy lets it through. Docker makes one since version
 * 28. For an older Docker this project has a policy that the administrator adds; it lets anybody's packets through, so
 * our guard has to keep outsiders away for as long as it is there.
 */
import { lstatSync } from 'node:fs';
import { LEASE_BRIDGES } from '../docker/names.ts';
import type { Exec } from './exec.ts';

/** `firewall-cmd --new-policy-from-file` names the policy after its file. */
export const POLICY_NAME = 'tsflannel';
/** The path at which the packages install the policy. */
export const POLICY_FILE: string = `/usr/share/tsflannel/firewalld/${POLICY_NAME}.xml`;
/** The chain that firewalld makes of the policy. */
const POLICY_CHAIN = `filter_FWD_policy_${POLICY_NAME}`;
/** A dangling link that systemd keeps while firewalld runs. Our container sees it, because it mounts the host's /run. */
const RUNNING_MARKER = '/run/systemd/units/invocation:firewalld.service';

/** The bridges that our policy opens to anybody. */
export async function openedByPolicy(run: Exec): Promise<readonly string[]> {
  if (lstatSync(RUNNING_MARKER, { throwIfNoEntry: false }) === undefined) return [];
  const { code } = await run(['nft', 'list', 'chain', 'inet', 'firewalld', POLICY_CHAIN]);
  return code === 0 ? LEASE_BRIDGES : [];
}

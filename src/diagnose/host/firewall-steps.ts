/**
 * Finds what firewalld or ufw must still allow, for the last lines of `init` and `join`. `status` reports the
 * same, but only once the rules have settled and another host has joined.
 */

import type { Problem } from '../../api/status.ts';
import { readRuleset } from '../../dataplane/firewall/drivers/read-ruleset.ts';
import { missingFirewalldPolicy } from '../../dataplane/firewall/inspection/foreign-drop.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrFamily } from '../../lib/net/cidr.ts';
import { firstUplink } from '../../lib/net/uplinks.ts';
import { type Exec, exec } from '../../linux/firewall/exec.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { checkFirewall } from './checks.ts';
import { type HostNeeds, readHostSettings } from './host-settings.ts';

/** `subnet` is that of this host. Starts no tool unless firewalld is active. */
export async function readFirewallSteps(
  needs: HostNeeds,
  subnet: Cidr,
  files: HostFiles = new HostFiles(),
  run: Exec = exec,
): Promise<readonly Problem[]> {
  const { firewalls } = await readHostSettings(files, needs);
  const closedPorts = firewalls.flatMap((firewall) => checkFirewall(firewall, needs));
  if (!firewalls.some(({ program }) => program === 'firewalld')) return closedPorts;
  try {
    const rules = await readRuleset(run, cidrFamily(subnet));
    return [...closedPorts, ...missingFirewalldPolicy(rules, firstUplink(needs), subnet)];
  } catch (error) {
    // The agent reports a failing tool itself.
    if (error instanceof TsflannelError) return closedPorts;
    throw error;
  }
}

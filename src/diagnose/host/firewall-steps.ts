/**
 * Finds what firewalld or ufw must still allow, for the last lines of `init` and `join`. `status` reports the
 * same, but only once the rules have settled and another host has joined.
 */

import { inTermsOf } from '../../api/problems/catalogue.ts';
import type { RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import type { Problem } from '../../api/status.ts';
import { readRuleset } from '../../dataplane/firewall/drivers/read-ruleset.ts';
import { missingFirewalldPolicy } from '../../dataplane/firewall/inspection/foreign-drop.ts';
import { type FirewallConfig, familyOf } from '../../dataplane/firewall/rules/config.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Exec } from '../../linux/firewall/exec.ts';
import { hostExec } from '../../linux/firewall/selective-exec.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { checkFirewall } from './checks.ts';
import { type HostNeeds, readHostSettings } from './host-settings.ts';

/** Starts no tool unless firewalld is active. */
export async function readFirewallSteps(
  needs: HostNeeds,
  config: FirewallConfig | null,
  runtime: RuntimeTerms,
  files: HostFiles = new HostFiles(),
  run: Exec = hostExec,
): Promise<readonly Problem[]> {
  const { firewalls } = await readHostSettings(files, needs);
  const closedPorts = firewalls.flatMap((firewall) => checkFirewall(firewall, needs));
  const family = config?.families[0];
  if (config === null || family === undefined) return closedPorts;
  if (!firewalls.some(({ program }) => program === 'firewalld')) return closedPorts;
  try {
    const rules = await readRuleset(run, familyOf(family));
    const missingPolicy = missingFirewalldPolicy(rules, config, family, runtime.name);
    return [...closedPorts, ...missingPolicy].map((found) => inTermsOf(runtime, found));
  } catch (error) {
    // The agent reports a failing tool itself.
    if (error instanceof TsflannelError) return closedPorts;
    throw error;
  }
}

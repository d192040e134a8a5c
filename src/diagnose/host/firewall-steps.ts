/**
 * Finds what the host's firewall must still allow, for the last lines of `init` and `join`. `status` reports the
 * same, but only once the rules have settled and another host has joined.
 */

import { inTermsOf } from '../../api/problems/catalogue.ts';
import type { RuntimeTerms } from '../../api/problems/runtime-terms.ts';
import type { Problem } from '../../api/status.ts';
import { missingFirewalldPolicy } from '../../dataplane/firewall/inspection/foreign-drop.ts';
import { type FirewallConfig, familyOf } from '../../dataplane/firewall/rules/config.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { HostFiles } from '../../linux/foreign-files.ts';
import { checkFirewall } from './checks.ts';
import type { HostNeeds } from './host-needs.ts';
import { readHostSettings } from './host-settings.ts';
import type { FirewallReader } from './read-closed-ports.ts';

export async function readFirewallSteps(
  needs: HostNeeds,
  config: FirewallConfig | null,
  runtime: RuntimeTerms,
  files: HostFiles,
  reader: FirewallReader,
): Promise<readonly Problem[]> {
  const settings = await readHostSettings(files, needs, reader);
  const closedPorts = settings.closedPorts.map(checkFirewall);
  const hasFirewalld = settings.firewalls.some(({ program }) => program === 'firewalld');
  const family = config?.families[0];
  if (config === null || family === undefined || !hasFirewalld) return closedPorts;
  try {
    const rules = await reader.readRules(familyOf(family));
    const missingPolicy = missingFirewalldPolicy(rules, config, family, runtime.name);
    return [...closedPorts, ...missingPolicy].map((found) => inTermsOf(runtime, found));
  } catch (error) {
    // Skip the firewalld check if the rules cannot be read. The agent reports a failing firewall tool itself.
    if (error instanceof TsflannelError) return closedPorts;
    throw error;
  }
}

/** Reads the firewall's rules for this host's checks. Caches them, so that no tool runs until they change. */
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import type { FirewallReader } from '../../diagnose/host/read-closed-ports.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { NetworkResources } from './resources.ts';

export function createFirewallReader({ firewall, ruleChanges, system }: NetworkResources): FirewallReader {
  const known = new Map<Family, { readonly state: string; readonly rules: Ruleset }>();
  return {
    networkInterfaces: () => system.networkInterfaces(),
    async readRules(family) {
      const state = ruleChanges.hostState();
      const last = known.get(family);
      if (last?.state === state) return last.rules;
      const rules = await firewall.readForeignRules(family);
      known.set(family, { state, rules });
      return rules;
    },
  };
}

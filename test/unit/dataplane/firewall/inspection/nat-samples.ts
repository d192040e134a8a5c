/** Builds a host's source NAT from a few rules in either dialect. */
import { findSourceNat } from '../../../../../src/dataplane/firewall/inspection/find-source-nat.ts';
import type { HostSourceNat } from '../../../../../src/dataplane/firewall/rules/foreign/source-nat.ts';
import type { Family } from '../../../../../src/lib/net/ip.ts';
import { parseRuleset } from '../../../../support/samples/parse-ruleset.ts';

/** The output of iptables-save. A rule without `-A` is in POSTROUTING. */
export function savedNat(...rules: readonly string[]): string {
  const lines = rules.map((rule) => (rule.startsWith('-A ') ? rule : `-A POSTROUTING ${rule}`));
  const chains = new Set(lines.map((line) => `:${line.split(' ')[1]} -`));
  return ['*nat', ...chains, ...lines, 'COMMIT', ''].join('\n');
}

export function nativeNat(rules: readonly string[], table = 'inet router', chain = 'out'): string {
  const hook = 'type nat hook postrouting priority srcnat; policy accept;';
  return [`table ${table} {`, `chain ${chain} {`, hook, ...rules, '}', '}', ''].join('\n');
}

/** Rules that begin with an option are those of iptables. */
export function natOf(rules: readonly string[], family: Family = 4): HostSourceNat {
  const ofIptables = rules.filter((rule) => /^[-!]/.test(rule));
  const native = rules.filter((rule) => !ofIptables.includes(rule));
  return findSourceNat(parseRuleset(nativeNat(native), [savedNat(...ofIptables)]), family);
}

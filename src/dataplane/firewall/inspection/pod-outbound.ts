/**
 * Finds a foreign rule that drops the pods' connections to external networks, or their replies. The CNI plugins add no
 * accepts, and the agent's accepts override only the policy of iptables' FORWARD chain. Pure.
 */
import { problem } from '../../../api/problems/catalogue.ts';
import { isFirewalldRule } from '../../../api/problems/firewalld.ts';
import type { Problem } from '../../../api/status.ts';
import type { BridgeRange } from '../../../lib/net/bridges.ts';
import { cidrCovers } from '../../../lib/net/cidr.ts';
import { uplinksOf } from '../../../lib/net/uplinks.ts';
import { type FirewallConfig, type FirewallFamily, familyOf } from '../rules/config.ts';
import { certainDrops, type Drop, type Ruleset } from './evaluator.ts';
import { firewalldChains, rangeSteps } from './firewalld-steps.ts';
import type { Packet } from './packet-match.ts';
import { ACCEPTED_MARKS, anyPodIn, EXTERNAL_HOST } from './samples.ts';

/** The ports of the sample connection. It is HTTPS, because firewalls such as ufw pass pings and nothing else. */
const SERVER_PORT = 443;
const CLIENT_PORT = 49_152;

/**
 * The problems of rules that drop the pods' outbound connections, one for each base chain. `exit` is the
 * interface that leads to the internet.
 */
export function podOutboundDrops(
  rules: Ruleset,
  config: FirewallConfig,
  family: FirewallFamily,
  { bridge, range }: BridgeRange,
  exit: string,
): readonly Problem[] {
  const server = EXTERNAL_HOST[familyOf(family)];
  const request: Packet = {
    src: anyPodIn(range),
    dst: server,
    in: bridge,
    out: exit,
    protocol: 'tcp',
    sourcePort: CLIENT_PORT,
    port: SERVER_PORT,
    state: 'new',
    unsetMark: ACCEPTED_MARKS,
  };
  const requestDrops = certainDrops(rules, 'forward', request);
  const drops = requestDrops.length > 0 ? requestDrops : certainDrops(rules, 'forward', replyTo(request));
  // A rule that drops the pods' request, but not the same request from another sender, is probably intended.
  const generalDrops = certainDrops(rules, 'forward', { ...request, src: server, in: 'other' });
  const isIntended = ({ rule, place }: Drop): boolean =>
    requestDrops.length > 0 && place.index !== null && !generalDrops.some((drop) => drop.rule === rule);
  // If some drops are intended, report only those: opening the other chains would not help.
  const intended = drops.filter(isIntended);
  return (intended.length > 0 ? intended : drops).map(({ rule, place }) =>
    problem('pod-outbound-blocked', {
      rule,
      place,
      bridge,
      range: cidrCovers(family.network, range) ? family.network : range,
      exits: [...new Set([exit, ...uplinksOf(config)])],
      namesPods: intended.length > 0,
      ...(rules.lacks === 'modules' && { lacksModules: true }),
      firewalld: isFirewalldRule(rule) ? rangeSteps(firewalldChains(rules), config) : null,
    }),
  );
}

function replyTo(request: Packet): Packet {
  return {
    ...request,
    src: request.dst,
    dst: request.src,
    in: request.out,
    out: request.in,
    sourcePort: SERVER_PORT,
    port: CLIENT_PORT,
    state: 'established',
    isMasqueraded: true,
  };
}

/**
 * The advice that keeps an open gateway's clients from the containers. It is a drop in `mangle`, because VPNs
 * and libvirt insert their accepts at the head of `filter`, and would get ahead of any drop there. Pure.
 */
import { commandWord } from '../../../api/problems/definition.ts';
import type { RoutedLink } from '../../../dataplane/firewall/inspection/cni-links.ts';
import type { GatewayRole } from '../../../dataplane/firewall/inspection/gateway-role.ts';
import { mayMatchSourceIn } from '../../../dataplane/firewall/inspection/listed-sources.ts';
import { matchPacket } from '../../../dataplane/firewall/inspection/packet-match.ts';
import type { HostInterfaces } from '../../../dataplane/firewall/inspection/routing-zones.ts';
import { isContainerBridge } from '../../../dataplane/firewall/rules/common/bridged-frames.ts';
import type { FirewallConfig, FirewallFamily } from '../../../dataplane/firewall/rules/config.ts';
import { namesInterface } from '../../../dataplane/firewall/rules/foreign/foreign-rule.ts';
import type { SourceNat } from '../../../dataplane/firewall/rules/foreign/source-nat.ts';
import { isCardName } from '../../../dataplane/firewall/rules/iptables/routing-filter.ts';
import { type Cidr, cidrBase, cidrContains, cidrLast, cidrOf } from '../../../lib/net/cidr.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import { uplinksOf } from '../../../lib/net/uplinks.ts';
import { IPTABLES } from '../../../linux/firewall/iptables/iptables-text.ts';
import type { IptablesRecord } from '../host-record.ts';

export const LAN_GUIDE = 'docs/guides/lan.md';
/** A host with more interfaces for clients gets the advice without commands. */
const COMMANDS_MAX = 8;

export interface OpenGateway extends GatewayRole {
  readonly config: FirewallConfig;
  readonly family: FirewallFamily;
  readonly tables: IptablesRecord;
  readonly addresses: HostInterfaces['addresses'];
  /** The interfaces of the default routes. */
  readonly exits: readonly string[];
}

/** An interface that may lead to clients, with the subnets of its addresses. */
interface Candidate {
  readonly name: string;
  readonly subnets: readonly Cidr[];
}

export function closingStep(gateway: OpenGateway): string {
  const { family, tables, clientNat } = gateway;
  const candidates = candidatesOf(gateway);
  const byRule = clientNat
    .filter((rule) => mayMatch(rule, null, family))
    .map((rule) => candidates.filter((link) => hasClientsOf(rule, link, family)));
  const names = [...new Set(byRule.flat().map(({ name }) => name))];

  const byHand = `drop the new connections from their interface to ${family.network}; see ${LAN_GUIDE}.`;
  if (tables.lacks || names.length === 0 || names.length > COMMANDS_MAX) return `To keep them out, ${byHand}`;

  const commands = names.map((name) => `"${dropCommand(gateway, name)}"`).join(' and ');
  const others = byRule.some((links) => links.length === 0) ? ` For clients elsewhere, ${byHand}` : '';
  return `To keep them out, run ${commands}, also at each boot. Published ports stay open. This note remains, because doctor does not see such a drop.${others}`;
}

/** Leaves out the interfaces on which a drop could cut off members or containers. */
function candidatesOf({
  config,
  family,
  clientLinks,
  cniLinks,
  addresses,
  exits,
}: OpenGateway): readonly Candidate[] {
  const excluded = new Set([...uplinksOf(config), ...exits, ...cniLinks.doubtful]);
  const isEligible = ({ name }: RoutedLink): boolean =>
    !excluded.has(name) && !isContainerBridge(config, name) && commandWord(name, '') === name;

  return clientLinks.filter(isEligible).flatMap(({ name }) => {
    const own = addresses.filter(
      ({ iface, ip, scope }) =>
        iface === name && scope === 'global' && ipFamily(ip) === ipFamily(family.base),
    );
    const isTunnel = own.some(({ ip }) => cidrContains(family.network, ip));
    const subnets = own.map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
    return own.length === 0 || isTunnel ? [] : { name, subnets };
  });
}

function hasClientsOf(rule: SourceNat, { name, subnets }: Candidate, family: FirewallFamily): boolean {
  const isExit = rule.conditions.some(
    ({ field, values, isNegated }) =>
      field === 'out' && !isNegated && values?.some((value) => namesInterface(value, name)),
  );
  // A mark, such as Tailscale's, or a named set does not say that the machines on a network card are meant.
  const isVague = rule.conditions.some(({ field, values }) => field === 'mark' || values === null);
  if (isExit || (isVague && isCardName(name))) return false;
  return mayMatchSourceIn(rule, subnets) && mayMatch(rule, name, family);
}

/** Whether the rule may apply to a packet for a container. That of a forwarded port does not. */
function mayMatch({ conditions }: SourceNat, iface: string | null, { base }: FirewallFamily): boolean {
  const way = conditions.filter(({ field }) => field === 'in' || field === 'dst');
  const packet = { src: base, dst: base, in: iface, out: null, port: null, isForHost: false };
  return matchPacket(way, { ...packet, protocol: 'tcp', state: 'new' }) !== 'no';
}

function dropCommand({ family, tables }: OpenGateway, iface: string): string {
  const { network, allowedSources = [] } = family;
  // A rule takes `-s` only once. Accepts for the other ranges would skip the user's own drops in `mangle`.
  const spared = allowedSources.map((range, at) =>
    at === 0 ? `! -s ${range}` : `-m iprange ! --src-range ${cidrBase(range)}-${cidrLast(range)}`,
  );
  const matches = [
    `-i ${iface} -d ${network}`,
    ...spared,
    '-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT',
  ];
  return `${IPTABLES[tables.family]} -t mangle -I FORWARD ${matches.join(' ')} -j DROP`;
}

/**
 * The advice for a host that is a NAT or VPN gateway, on how to keep its clients from reaching the containers. It
 * advises a drop in `mangle`, because VPNs and libvirt insert their accepts at the head of `filter`, and would get
 * ahead of any drop there. Pure.
 */
import { commandWord } from '../../../api/problems/definition.ts';
import type { RoutedLink } from '../../../dataplane/firewall/inspection/cni-links.ts';
import type { GatewayRole } from '../../../dataplane/firewall/inspection/gateway-role.ts';
import { listedSources, mayMatchSourceIn } from '../../../dataplane/firewall/inspection/listed-sources.ts';
import { matchPacket } from '../../../dataplane/firewall/inspection/packet-match.ts';
import type { HostInterfaces } from '../../../dataplane/firewall/inspection/routing-zones.ts';
import { isContainerBridge } from '../../../dataplane/firewall/rules/common/bridged-frames.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  uplinks,
} from '../../../dataplane/firewall/rules/config.ts';
import { namesInterface } from '../../../dataplane/firewall/rules/foreign/foreign-rule.ts';
import type { SourceNat } from '../../../dataplane/firewall/rules/foreign/source-nat.ts';
import { isCardName } from '../../../dataplane/firewall/rules/iptables/routing-filter.ts';
import { isContainerPort } from '../../../dataplane/firewall/rules/main/local-bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrCovers, cidrLast, cidrOf } from '../../../lib/net/cidr.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import { IPTABLES } from '../../../linux/firewall/iptables/iptables-text.ts';
import type { IptablesRecord } from '../host-record.ts';

export const LAN_GUIDE = 'docs/guides/lan.md';
/** The most commands in the advice. A host with more interfaces for clients gets the advice without commands. */
const COMMANDS_MAX = 8;
/** The kinds of a VPN's interface. A veth leads to a VPN in a network namespace of its own. */
const VPN_KINDS: readonly (string | null)[] = ['tun', 'wireguard', 'veth'];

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
  readonly isVpn: boolean;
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
  const mayHaveOthers =
    byRule.some((links) => links.length === 0) || !clientNat.every((rule) => listedSources(rule).length > 0);
  const others = mayHaveOthers ? ` If there are clients elsewhere, ${byHand}` : '';
  return `To keep out those on ${names.join(' and ')}, run ${commands}, also at each boot. Published ports stay open. This note remains, because doctor does not see such a drop.${others}`;
}

/** The interfaces that may lead to clients, without those on which a drop could cut off members or containers. */
function candidatesOf({
  config,
  family,
  clientLinks,
  cniLinks,
  addresses,
  exits,
}: OpenGateway): readonly Candidate[] {
  const excluded = new Set([...uplinks(config, family), ...exits, ...cniLinks.uncertain]);
  const hasContainers = ({ name, ports }: RoutedLink): boolean =>
    isContainerBridge(config, name) || (ports.length > 0 && ports.every(isContainerPort));
  const isEligible = (link: RoutedLink): boolean =>
    !excluded.has(link.name) && !hasContainers(link) && commandWord(link.name, '') === link.name;

  // Skip the cluster's own interfaces: its tunnels have an address in the cluster network, and a second NIC on the
  // uplink's LAN shares a subnet with members.
  const isOfCluster = (subnet: Cidr): boolean =>
    cidrCovers(family.network, subnet) || family.memberIps.some((ip) => cidrContains(subnet, ip));

  return clientLinks.filter(isEligible).flatMap(({ name, kind }) => {
    const subnets = addresses
      .filter(
        ({ iface, ip, scope }) =>
          iface === name && scope === 'global' && ipFamily(ip) === ipFamily(family.base),
      )
      .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength));
    const isVpn = VPN_KINDS.includes(kind) && !isCardName(name);
    return subnets.length === 0 || subnets.some(isOfCluster) ? [] : { name, isVpn, subnets };
  });
}

function hasClientsOf(rule: SourceNat, { name, isVpn, subnets }: Candidate, family: FirewallFamily): boolean {
  const isExit = rule.conditions.some(
    ({ field, values, isNegated }) =>
      field === 'out' && !isNegated && values?.some((value) => namesInterface(value, name)),
  );
  // A rule that matches a mark, such as Tailscale's, or a named set is no evidence of clients on a LAN, so it counts
  // only for VPN interfaces.
  const isVague = rule.conditions.some(({ field, values }) => field === 'mark' || values === null);
  if (isExit || (isVague && !isVpn)) return false;
  return mayMatchSourceIn(rule, subnets) && mayMatch(rule, name, family);
}

/** Whether the rule may apply to a packet for a container. The source NAT rule of a port forward does not. */
function mayMatch({ conditions }: SourceNat, iface: string | null, { base }: FirewallFamily): boolean {
  const way = conditions.filter(({ field }) => field === 'in' || field === 'dst');
  const packet = { src: base, dst: base, in: iface, out: null, port: null, isForHost: false };
  return matchPacket(way, { ...packet, protocol: 'tcp', state: 'new' }) !== 'no';
}

function dropCommand({ family, tables }: OpenGateway, iface: string): string {
  const { network, allowedSources = [] } = family;
  // Exempt the allowed sources. A rule takes `-s` only once, so further ranges use `iprange`. Separate ACCEPT rules for
  // them would bypass the user's own drops in `mangle`.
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

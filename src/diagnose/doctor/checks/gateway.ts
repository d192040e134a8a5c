/**
 * For a member that is also a VPN or NAT gateway, notes which containers its clients can reach. It reads tsflannel's
 * nftables rules for those clients, the "gateway filter". Pure.
 */
import { ALLOWED_SOURCES_EFFECT } from '../../../api/problems/allowed-sources.ts';
import { isClientField } from '../../../dataplane/firewall/inspection/client-rules.ts';
import { gatewayRole } from '../../../dataplane/firewall/inspection/gateway-role.ts';
import {
  isOnlyForSourcesIn,
  mayMatchSourceIn,
} from '../../../dataplane/firewall/inspection/listed-sources.ts';
import { matchPacket } from '../../../dataplane/firewall/inspection/packet-match.ts';
import { isContainerBridge } from '../../../dataplane/firewall/rules/common/bridged-frames.ts';
import {
  type FirewallConfig,
  type FirewallFamily,
  familyOf,
} from '../../../dataplane/firewall/rules/config.ts';
import type { ForeignRule } from '../../../dataplane/firewall/rules/foreign/foreign-rule.ts';
import { parseNftRule } from '../../../dataplane/firewall/rules/foreign/nft-rule.ts';
import { EXEMPT_CHAIN, TRANSLATED_CHAIN } from '../../../dataplane/firewall/rules/main/gateway-filter.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/main/ingress-filter.ts';
import { isContainerPort } from '../../../dataplane/firewall/rules/main/local-bridges.ts';
import { type Cidr, cidrCovers, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { uplinksOf } from '../../../lib/net/uplinks.ts';
import { KUBELET_CHAIN } from '../../../linux/firewall/iptables/iptables-variant.ts';
import { FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { expectedFirewall } from '../expected.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';
import { closingStep, LAN_GUIDE, type OpenGateway } from './closing-step.ts';

const QUOTE_CHARS_MAX = 120;
const LISTED_MAX = 4;

/** A gateway in one address family. */
interface Gateway extends OpenGateway {
  /** The gateway filter's accept rules for clients; null if the host has no such filter. */
  readonly accepts: readonly ForeignRule[] | null;
  readonly hasDrops: boolean;
}

export function gatewayNotes(record: HostRecord): readonly string[] {
  const config = expectedFirewall(record);
  const gateways = config?.families.flatMap((family) => readGateway(record, config, family) ?? []) ?? [];
  const notes = gateways.flatMap((gateway) => [
    clientsNote(gateway),
    ...podNotes(gateway),
    ...cutOffNotes(gateway),
  ]);
  return [...new Set(notes)];
}

/**
 * Reads the gateway's state in one family. Null if the host is no gateway, or lacks tsflannel's main nftables table,
 * which the firewall check reports.
 */
function readGateway(
  { firewall, kernel }: HostRecord,
  config: FirewallConfig,
  family: FirewallFamily,
): Gateway | null {
  if (isUnknown(firewall) || isUnknown(kernel)) return null;
  const f = familyOf(family);
  const tables = firewall.value.iptables.find((each) => each.family === f);
  const chains = firewall.value.nftables.filter(
    (chain) => chain.family === FAMILY_WORDS[f].ip && chain.table === NFT_TABLE,
  );
  if (tables === undefined || chains.length === 0) return null;

  const sourceNat = tables.foreignNat?.rules ?? [];
  const hasKubelet = KUBELET_CHAIN in tables.filter;
  const role = gatewayRole({ config, interfaces: kernel.value.state, sourceNat, hasKubelet }, family);
  if (role.clientNat.length === 0) return null;

  const exempt = chains.find(({ name }) => name === EXEMPT_CHAIN);
  const accepts =
    exempt?.rules.flatMap((rule) => parseNftRule(rule)).filter((rule) => acceptsClients(rule, family)) ??
    null;
  const hasDrops = chains.some(({ name }) => name === TRANSLATED_CHAIN);
  const { state, exits = [] } = kernel.value;
  return { ...role, config, family, tables, addresses: state.addresses, exits, accepts, hasDrops };
}

function acceptsClients(rule: ForeignRule, { network }: FirewallFamily): boolean {
  const { action, conditions, text } = rule;
  if (action.kind !== 'accept' || text.startsWith('iif 0 ') || isOnlyForSourcesIn(rule, [network]))
    return false;
  return conditions.every(
    ({ field, values }) => values !== null && (field === 'family' || isClientField(field)),
  );
}

function clientsNote(gateway: Gateway): string {
  const { family, clientNat, accepts, hasDrops } = gateway;
  const intro = `This host masquerades for other machines (${clientNat[0]?.text.slice(0, QUOTE_CHARS_MAX)}).`;
  if (accepts === null)
    return `${intro} They reach all containers of the cluster's shared network, on every port, unless a rule of yours drops them. ${closingStep(gateway)}`;

  const allowed =
    family.allowedSources?.filter((range) => clientNat.some((rule) => mayMatchSourceIn(rule, [range]))) ?? [];
  const admitted = [
    ...allowed.map((range) => `${range} in "AllowedSources"`),
    ...accepts.map(({ text }) => text.replace(/ accept$/, '')),
  ];
  const others = hasDrops
    ? 'are kept out of the containers on other hosts'
    : 'keep their own addresses towards the containers on other hosts, so those hosts decide';
  if (admitted.length === 0)
    return `${intro} They ${others}. To admit them, add their own address range to "AllowedSources". ${ALLOWED_SOURCES_EFFECT}`;

  return (
    `${intro} They are partly admitted. These may connect to any container on the shared network: ${listed(admitted)}. The others ${others}. ` +
    `Exceptions that your rules make for this host's containers, as by port, ipset or a long blocklist, do not carry over. To admit fewer, see ${LAN_GUIDE}.`
  );
}

function podNotes({ cniLinks, accepts }: Gateway): readonly string[] {
  const open = cniLinks.uncertain.filter((name) =>
    accepts?.some(({ text }) => text === `iifname "${name}" accept`),
  );
  if (open.length === 0) return [];
  return [
    `The kubelet's pods cannot be told from other machines on ${listed(open)}, so the gateway filter admits both. To keep those machines out, see ${LAN_GUIDE}.`,
  ];
}

function cutOffNotes(gateway: Gateway): readonly string[] {
  const { config, clientLinks } = gateway;
  const bridges = clientLinks
    .filter(({ ports }) => ports.some(isContainerPort))
    // Skip an uplink, because its containers use the LAN's router, unless it is a container runtime's own bridge.
    .filter(({ name }) => isContainerBridge(config, name) || !uplinksOf(config).includes(name));

  const places = bridges.flatMap(({ name, ranges }) => {
    const network = config.engine?.networks.find(({ device }) => device === name)?.name;
    const label = network === undefined ? '' : `network ${network}, `;
    return ranges
      .filter((range) => isCutOff(gateway, name, range))
      .map((range) => `${name} (${label}${range})`);
  });
  if (places.length === 0) return [];
  return [
    `The gateway filter cuts off the containers on ${listed(places)} from those on other hosts, because it cannot tell them from other machines. ` +
      `To admit them, add their range to "AllowedSources". ${ALLOWED_SOURCES_EFFECT}`,
  ];
}

function isCutOff({ family, accepts, clientNat }: Gateway, iface: string, range: Cidr): boolean {
  const { network, base, allowedSources = [] } = family;
  if (accepts === null || cidrFamily(range) !== familyOf(family)) return false;
  if ([network, ...allowedSources].some((passing) => cidrCovers(passing, range))) return false;

  const sample = {
    src: cidrLast(range),
    dst: base,
    in: iface,
    out: null,
    protocol: 'tcp',
    port: null,
    state: 'new',
    isForHost: false,
  } as const;
  const isAdmitted = accepts.some(({ conditions }) => matchPacket(conditions, sample) === 'yes');
  return !isAdmitted && clientNat.some((rule) => mayMatchSourceIn(rule, [range]));
}

function listed(items: readonly string[]): string {
  const more = items.length > LISTED_MAX ? `, and ${items.length - LISTED_MAX} more` : '';
  return items.slice(0, LISTED_MAX).join(', ') + more;
}

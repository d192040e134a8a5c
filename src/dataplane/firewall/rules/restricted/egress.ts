/** The rules of `--egress internet`, which keep containers from reaching the hosts and nearby networks. Pure. */

import { gatewayOf, sliceLength } from '../../../../cluster/state/networks/named-network.ts';
import { dnsAddressOf } from '../../../../config/domain.ts';
import {
  type Destination,
  exceptedProjects,
  exceptionsOf,
  isExcepted,
  type Outbound,
  type PortRange,
  portsText,
  type Restrictions,
} from '../../../../config/restrictions.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLength } from '../../../../lib/net/cidr.ts';
import { mergeCidrs } from '../../../../lib/net/cidr-set.ts';
import { ipFamily, ipFromBigInt } from '../../../../lib/net/ip.ts';
import { PRIVATE_RANGES } from '../../../../lib/net/private-ranges.ts';
import { INPUT, POSTROUTING, PREROUTING } from '../../../../linux/firewall/hooks.ts';
import { nftName } from '../../../../linux/firewall/interface-names.ts';
import { hasMark, MARKS } from '../../../../linux/firewall/marks.ts';
import {
  baseChain,
  type NamedSet,
  type ObjectName,
  regularChain,
  type Table,
} from '../../../../linux/firewall/nft/nft-description.ts';
import { anyOf, hashSet, intervalSet, verdictMap } from '../../../../linux/firewall/nft/nft-text.ts';
import { DROP_RECORD, RECORD_AND_DROP } from '../common/drop-record.ts';
import { CLIENTS_ONLY, clientCheck, midStreamChain } from '../common/mid-stream.ts';
import type { FirewallNetwork, NetworkEnvironment } from '../config.ts';
import { ANY_BRIDGE } from '../networks/bridge-filter.ts';

/**
 * The table that limits the outbound traffic of Compose projects' bridges, and records denied connections for
 * a week.
 */
export const EGRESS_TABLE = 'tsflannel-egress';

const DNS_PORT = 53;
export const IS_QUERY: string = `udp dport ${DNS_PORT}`;
export const TO_DNS_PORT: string = toPorts({ first: DNS_PORT, last: DNS_PORT });

/** Matches the gateway of any host's slice, in a field whose address is known to be in `range`. */
export function isGateway(field: 'ip saddr' | 'ip daddr', range: Cidr): string {
  const hostBits = ipFromBigInt(4, (1n << BigInt(32 - sliceLength(range))) - 1n);
  return `${field} & ${hostBits} == 0.0.0.1`;
}

/** Whether `--egress internet` would drop a connection to an address outside the sender's network. */
export function isEgressDenied(
  network: Restrictions,
  environment: NetworkEnvironment,
  outbound: Outbound,
): boolean {
  const { to } = outbound;
  if (isToResolver(environment, outbound)) return false;
  if (ipFamily(to) === 6) return true;
  return !isExcepted(network, outbound) && closedRanges(environment).some((range) => cidrContains(range, to));
}

export function isToResolver({ resolvers }: NetworkEnvironment, { to, port }: Outbound): boolean {
  return port === DNS_PORT && resolvers.includes(to);
}

function closedRanges({ nearby }: NetworkEnvironment): readonly Cidr[] {
  return mergeCidrs([...PRIVATE_RANGES, ...nearby].filter((range) => cidrFamily(range) === 4));
}

export function egressRules(
  confined: readonly FirewallNetwork[],
  environment: NetworkEnvironment,
): Omit<Table, 'family'> {
  const targets = confined.map((network) => `${nftName(network.bridge)} : goto ${chainOf(network)}`);
  const check = clientCheck(4);
  return {
    sets: [
      verdictMap('tsf-confined', 'ifname', targets),
      ...environmentSets(environment),
      ...DROP_RECORD.sets,
      ...check.sets,
    ],
    chains: [
      ...DROP_RECORD.chains,
      ...confined.map((network) =>
        regularChain(chainOf(network), namedBridgeRules(network, RECORD_AND_DROP)),
      ),
      baseChain('tsf-queries', PREROUTING.queryLimit, [`${IS_QUERY} iifname vmap @tsf-confined`]),
      baseChain('tsf-egress', PREROUTING.egressLimit, [
        `iifname != ${ANY_BRIDGE} accept`,
        'ct direction reply accept',
        'iifname vmap @tsf-confined',
      ]),
      // Broadcast and multicast may reach the neighbours, but not the host.
      baseChain('tsf-input', INPUT.egressBroadcasts, [
        `iifname ${bridgesOf(confined)} fib daddr type != local drop`,
      ]),
      ...check.chains,
      // Check only the host's own packets: the isolation rules drop all others that enter a bridge and are not
      // replies.
      midStreamChain(POSTROUTING.midStream, confined.flatMap(hostMidStreamRules)),
    ],
  };
}

function hostMidStreamRules(network: FirewallNetwork): readonly string[] {
  const { bridge, range } = network;
  return [
    ...exceptedServerRules(network, null),
    `ip saddr ${range} ${isGateway('ip saddr', range)} ${CLIENTS_ONLY}`,
    `fib saddr type local ${CLIENTS_ONLY}`,
  ].map((rule) => `oifname ${nftName(bridge)} ${rule}`);
}

/** The sets that `leavingRules` use. */
export function environmentSets(environment: NetworkEnvironment): readonly NamedSet[] {
  const resolvers = new Set(environment.resolvers.filter((ip) => ipFamily(ip) === 4));
  return [
    intervalSet('tsf-nearby', 'ipv4_addr', closedRanges(environment)),
    hashSet('tsf-resolvers', 'ipv4_addr', [...resolvers]),
  ];
}

/** The rules for the packets from a named network's bridge. `deny` is the verdict for those that must not leave. */
export function namedBridgeRules(
  network: Pick<FirewallNetwork, 'range' | 'slice' | 'allowTo'>,
  deny: string,
): readonly string[] {
  const { range, slice } = network;
  return [
    ...exceptionRules(network, null),
    ...(exceptedProjects(network).length > 0 ? [`${hasMark(MARKS.excepted)} accept`] : []),
    // Podman's DNS server listens on the gateway.
    `ip daddr { ${dnsAddressOf(range)}, ${gatewayOf(slice)} } ${TO_DNS_PORT} accept`,
    `ip daddr ${range} ${isGateway('ip daddr', range)} ${deny}`,
    `ip daddr ${range} accept`,
    ...leavingRules(deny),
  ];
}

/** The rules for packets that match no egress exception, and are not for a container on the sender's network. */
export function leavingRules(deny: string): readonly string[] {
  return [
    'ip daddr 255.255.255.255 accept',
    `ip daddr @tsf-resolvers ${TO_DNS_PORT} accept`,
    `ip daddr @tsf-nearby ${deny}`,
    `fib daddr type local ${deny}`,
  ];
}

export function exceptionRules(
  network: Restrictions,
  project: string | null,
  action = 'accept',
): readonly string[] {
  return exceptionsOf(network, project).map((destination) => `${toDestination(destination)} ${action}`);
}

/** Accepts the TCP packets of the servers to which an exception lets containers connect. */
export function exceptedServerRules(network: Restrictions, project: string | null): readonly string[] {
  return exceptionsOf(network, project).map(
    ({ range, ports }) =>
      `ip saddr ${rangeText(range)}${ports === null ? '' : ` tcp sport ${portsText(ports)}`} accept`,
  );
}

function rangeText(range: Cidr): string {
  return cidrLength(range) === 32 ? cidrBase(range) : range;
}

function toDestination({ range, ports }: Destination): string {
  const match = `ip daddr ${rangeText(range)}`;
  return ports === null ? match : `${match} ${toPorts(ports)}`;
}

function toPorts(ports: PortRange): string {
  return `meta l4proto { tcp, udp } th dport ${portsText(ports)}`;
}

/**
 * The table that drops all IPv6 from confined networks. They have no IPv6, but a container could reach the
 * bridge's link-local address.
 */
export function egressIpv6Tables(confined: readonly FirewallNetwork[]): readonly Table[] {
  if (confined.length === 0) return [];
  const chain = baseChain('tsf-egress', PREROUTING.ipv6Limit, [`iifname ${bridgesOf(confined)} drop`]);
  return [{ family: 'ip6', sets: [], chains: [chain] }];
}

function chainOf({ bridge }: FirewallNetwork): ObjectName {
  return `tsf-leaving-${bridge}`;
}

function bridgesOf(networks: readonly FirewallNetwork[]): string {
  return anyOf(networks.map(({ bridge }) => bridge));
}

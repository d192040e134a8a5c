/**
 * Describes the nftables tables that restrict the bridges of the projects in `--egress-projects`, and record the
 * connections that `--egress` denies or would deny. On a named network's bridge they only record, and
 * restriction-tables.ts drops. They hold no container's address, so they are still valid after a boot. Pure.
 */

import { bridgeOf, type NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { DROP_RECORD, RECORD_AND_DROP } from '../../../dataplane/firewall/rules/common/drop-record.ts';
import {
  CLIENTS_ONLY,
  clientCheck,
  midStreamChain,
  midStreamRechecks,
} from '../../../dataplane/firewall/rules/common/mid-stream.ts';
import type { NetworkEnvironment } from '../../../dataplane/firewall/rules/config.ts';
import {
  environmentSets,
  exceptedServerRules,
  exceptionRules,
  IS_QUERY,
  leavingRules,
  namedBridgeRules,
  TO_DNS_PORT,
} from '../../../dataplane/firewall/rules/restricted/egress.ts';
import { cidrFamily } from '../../../lib/net/cidr.ts';
import { type Family, ipFamily } from '../../../lib/net/ip.ts';
import { FORWARD, INPUT, POSTROUTING, PREROUTING } from '../../../linux/firewall/hooks.ts';
import { nftName } from '../../../linux/firewall/interface-names.ts';
import {
  baseChain,
  type Chain,
  type Recheck,
  regularChain,
  type Table,
} from '../../../linux/firewall/nft/nft-description.ts';
import { growingSet, verdictMap } from '../../../linux/firewall/nft/nft-text.ts';
import type { NetworkWithSlice } from '../../catalog/container-networks.ts';
import { ATTEMPT_RECORD } from '../attempt-record.ts';
import type { ConfinedBridge } from './project-bridges.ts';

export interface EgressPlan {
  /** The networks that these tables cover; see `isRecorded` in project-bridges.ts. */
  readonly networks: readonly NamedNetwork[];
  /** The entries of `networks` of which this host has a slice. */
  readonly named: readonly NetworkWithSlice[];
  readonly bridges: readonly ConfinedBridge[];
  readonly environment: NetworkEnvironment;
}

const AUDIT = regularChain('tsf-audit', [
  // Skip invalid TCP packets: a late segment of an inbound connection would look like an attempt to reach its client.
  'ip protocol tcp ct state invalid return',
  `jump ${ATTEMPT_RECORD.chain.name}`,
]);
const DENY = regularChain('tsf-deny', [`jump ${AUDIT.name}`, RECORD_AND_DROP]);

function closedDevices(bridges: readonly ConfinedBridge[]): readonly string[] {
  return bridges.filter(({ network }) => isClosed(network)).map(({ device }) => nftName(device));
}

function isClosed({ egress }: NamedNetwork): boolean {
  return egress === 'internet';
}

/** The IPv4 table. It exists before the first bridge does, so that adding one is a small change. */
export function ipv4Tables({ networks, named, bridges, environment }: EgressPlan): readonly Table[] {
  if (networks.length === 0) return [];
  const devices = [...named.map(bridgeOf), ...bridges.map(({ device }) => device)];
  const targets = devices.map((device) => `${nftName(device)} : goto tsf-from-${device}`);
  const check = clientCheck(4);
  const sets = [
    verdictMap('tsf-bridges', 'ifname', targets),
    growingSet('tsf-closed', 'ifname', closedDevices(bridges)),
    ...environmentSets(environment),
    ...ATTEMPT_RECORD.sets,
    ...DROP_RECORD.sets,
    ...check.sets,
  ];
  const chains = [
    ATTEMPT_RECORD.chain,
    ...DROP_RECORD.chains,
    AUDIT,
    DENY,
    ...networks.map(limitChain),
    ...bridges.map(projectChain),
    ...named.map((network) =>
      regularChain(`tsf-from-${bridgeOf(network)}`, namedBridgeRules(network, `goto ${AUDIT.name}`)),
    ),
    baseChain('tsf-queries', PREROUTING.queryRecord, [`${IS_QUERY} iifname vmap @tsf-bridges`]),
    baseChain('tsf-egress', PREROUTING.egressRecord, [
      'ct direction reply accept',
      'iifname vmap @tsf-bridges',
    ]),
    // Broadcast and multicast may reach the neighbours, but not the host.
    baseChain('tsf-input', INPUT.egressBroadcasts, ['iifname @tsf-closed fib daddr type != local drop']),
    ...check.chains,
    midStreamChain(POSTROUTING.midStream, [
      'oifname != @tsf-closed accept',
      ...bridges.filter(({ network }) => isClosed(network)).flatMap(permittedServers),
      `fib saddr type local ${CLIENTS_ONLY}`,
      // `iif != 0` exempts frames bridged between containers, which have no input interface at this hook.
      `iif != 0 ip saddr @tsf-nearby ${CLIENTS_ONLY}`,
    ]),
  ];
  return [{ family: 'ip', sets, chains, rechecks: closedRechecks(bridges, 4) }];
}

/** Accepts the packets of servers that have an exception, and what the host routes between the project's own containers. */
function permittedServers({ device, project, network }: ConfinedBridge): readonly string[] {
  const rules = [
    ...exceptedServerRules(network, null),
    ...exceptedServerRules(network, project),
    `iifname ${nftName(device)} accept`,
  ];
  return rules.map((rule) => `oifname ${nftName(device)} ${rule}`);
}

function closedRechecks(bridges: readonly ConfinedBridge[], family: Family): readonly Recheck[] {
  const subnets = bridges.filter(({ network }) => isClosed(network)).flatMap((bridge) => bridge.subnets);
  return midStreamRechecks(subnets.filter((subnet) => cidrFamily(subnet) === family));
}

function projectChain({ device, project, subnets, network }: ConfinedBridge): Chain {
  const own = subnets.filter((subnet) => cidrFamily(subnet) === 4);
  return regularChain(`tsf-from-${device}`, [
    ...own.map((subnet) => `ip daddr ${subnet} fib daddr type != local accept`),
    ...exceptionRules(network, project),
    `goto tsf-limit-${network.id}`,
  ]);
}

/** The chain that the bridges of all projects of a network share. */
function limitChain(network: NamedNetwork): Chain {
  const { name } = isClosed(network) ? DENY : AUDIT;
  return regularChain(`tsf-limit-${network.id}`, [
    ...exceptionRules(network, null),
    ...leavingRules(`goto ${name}`),
  ]);
}

/**
 * The IPv6 table. It blocks public destinations too, because a LAN has public IPv6 addresses. It rejects packets, so
 * that clients fall back to IPv4 at once.
 */
export function ipv6Tables({ networks, bridges, environment }: EgressPlan): readonly Table[] {
  if (!networks.some((network) => isClosed(network) && network.egressProjects?.length)) return [];
  const closed = closedDevices(bridges);
  const resolvers = environment.resolvers.filter((ip) => ipFamily(ip) === 6);
  const loops = closed.map((device) => `${device} . ${device}`);
  const check = clientCheck(6);
  const sets = [
    growingSet('tsf-closed', 'ifname', closed),
    growingSet('tsf-bridged', 'ifname . ifname', loops),
    growingSet('tsf-resolvers', 'ipv6_addr', resolvers),
    ...check.sets,
  ];
  const chains = [
    regularChain('tsf-leaving', [
      'ct direction reply accept',
      `ip6 daddr @tsf-resolvers ${TO_DNS_PORT} accept`,
      // Rejecting a stray segment would end the inbound connection that it belongs to.
      'ct state invalid drop',
      'meta l4proto tcp reject with tcp reset',
      'reject',
    ]),
    // Drop DNS queries to other external resolvers here. Otherwise the agent would pass them on as the host, bypassing
    // the limit.
    baseChain('tsf-queries', PREROUTING.queryRecord, [
      `${IS_QUERY} iifname @tsf-closed ip6 daddr != @tsf-resolvers fib daddr . iif oif 0 drop`,
    ]),
    baseChain('tsf-input', INPUT.ipv6Limit, [
      'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept',
      'iifname @tsf-closed goto tsf-leaving',
    ]),
    baseChain('tsf-forward', FORWARD.ipv6Limit, [
      'iifname @tsf-closed iifname . oifname != @tsf-bridged goto tsf-leaving',
    ]),
    ...check.chains,
    midStreamChain(POSTROUTING.midStream, [
      'oifname != @tsf-closed accept',
      'iifname . oifname @tsf-bridged accept',
      `fib saddr type local ${CLIENTS_ONLY}`,
      `iif != 0 ${CLIENTS_ONLY}`,
    ]),
  ];
  return [{ family: 'ip6', sets, chains, rechecks: closedRechecks(bridges, 6) }];
}

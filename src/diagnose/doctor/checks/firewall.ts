/**
 * The check of the firewall: whether tsflannel's rules exist and come before those that would drop its packets, and
 * whether foreign rules drop packets between containers of different hosts. Pure.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { subnetOf } from '../../../cluster/state/leases/lease.ts';
import { FORWARD_CHAIN, repairAccepts } from '../../../dataplane/firewall/rules/iptables/iptables-filter.ts';
import {
  RAW_CHAIN,
  rawComesFirst,
  rawDrops,
} from '../../../dataplane/firewall/rules/iptables/iptables-raw.ts';
import { POD_CHAIN } from '../../../dataplane/firewall/rules/iptables/pod-chain.ts';
import { FROM_LAN_CHAIN } from '../../../dataplane/firewall/rules/iptables/routing-filter.ts';
import { mayDropForwarded } from '../../../dataplane/firewall/rules/iptables/without-modules.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/main/ingress-filter.ts';
import { ISOLATION_TABLE } from '../../../dataplane/firewall/rules/networks/bridge-filter.ts';
import { ROUTING_TABLE } from '../../../dataplane/firewall/rules/routing-table.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { FAMILIES, type Family } from '../../../lib/net/ip.ts';
import { jumpsTo, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import type { FirewallRecord, HostRecord } from '../host-record.ts';
import { isUnknown } from '../host-record.ts';
import { bridgedNetworks } from '../named-networks.ts';
import { foreignDrops } from './foreign-drops.ts';
import { NO_SUBNET, type Verdict } from './verdict.ts';

/** The hooks at which our nftables table always has a chain. The names of the chains differ between versions. */
const OUR_HOOKS = ['prerouting', 'postrouting'];

export function evaluateFirewall(record: HostRecord): Verdict {
  const { agent, firewall, snapshot, options } = record;
  if (snapshot?.own == null) return NO_SUBNET;
  if (snapshot.config.Backend.Type === 'alloc') return { skipped: 'the alloc backend sets no rules' };
  if (isUnknown(firewall)) return { skipped: firewall.unknown };
  const found = firewall.value;
  // Rules that seem to be missing may be among those that were not read.
  if (found.unreadable !== undefined)
    return [
      problem('firewall-unreadable', {
        reason: found.unreadable,
        hasNftCrashed: found.hasNftCrashed === true,
      }),
    ];
  const { own, config } = snapshot;
  // Whether the agent already reports a blocking rule, with advice for the program that made it.
  const isReported =
    agent.state === 'running' && agent.status.problems.some(({ code }) => code === 'forwarding-blocked');
  return FAMILIES.flatMap((family) => {
    const network = family === 4 ? config.Network : config.IPv6Network;
    const subnet = subnetOf(own, family);
    if (network === undefined || subnet === null) return [];
    const slices = family === 4 ? bridgedNetworks(record).map(({ slice }) => slice) : [];
    const hasOwnChains = options.forwardRules && !snapshot.keepsFlannelRules;
    const chainProblems = hasOwnChains ? ourChains(found, family, [subnet, ...slices]) : [];
    const drops = isReported
      ? []
      : foreignDrops(record, found, { network, subnet }, chainProblems.length > 0);
    return [
      ...ourTable(found, family),
      ...(slices.length > 0 ? isolationTable(found) : []),
      ...routingFilter(found, family),
      ...chainProblems,
      ...drops,
    ];
  });
}

function ourTable({ nftables }: FirewallRecord, family: Family): readonly Problem[] {
  const ip = family === 4 ? 'ip' : 'ip6';
  const ours = nftables.filter((chain) => chain.family === ip && chain.table === NFT_TABLE);
  const missing = OUR_HOOKS.filter((hook) => !ours.some((chain) => chain.hook === hook));
  if (missing.length === 0) return [];
  const what =
    missing.length === OUR_HOOKS.length ? 'does not exist' : `has no chain ${missing.join(' and no chain ')}`;
  return [problem('firewall-missing', { place: `nftables table ${ip} ${NFT_TABLE}`, state: what })];
}

function isolationTable({ nftables }: FirewallRecord): readonly Problem[] {
  if (nftables.some(({ table }) => table === ISOLATION_TABLE)) return [];
  return [
    problem('firewall-missing', { place: `nftables table ip ${ISOLATION_TABLE}`, state: 'does not exist' }),
  ];
}

/**
 * Reports that the routing filter, which keeps the host from routing between its LANs, is missing. Covers only
 * hosts where iptables is not fully usable; there the filter may be in iptables or in nftables.
 */
function routingFilter({ iptables, nftables }: FirewallRecord, family: Family): readonly Problem[] {
  const tables = iptables.find((each) => each.family === family);
  if (!tables?.lacks || !tables.needsRoutingFilter || FROM_LAN_CHAIN in tables.filter) return [];

  const ip = family === 4 ? 'ip' : 'ip6';
  const chains = nftables.filter((chain) => chain.family === ip && chain.table === ROUTING_TABLE);
  if (chains.some(({ hook, rules }) => hook === 'forward' && rules.length > 0)) return [];
  return [
    problem('firewall-missing', {
      place: `nftables table ${ip} ${ROUTING_TABLE}`,
      state: 'does not exist or is empty',
    }),
  ];
}

/**
 * Checks that the jumps to our iptables chains come before other rules. The rules inside our chains are not checked.
 */
function ourChains(
  { iptables }: FirewallRecord,
  family: Family,
  subnets: readonly Cidr[],
): readonly Problem[] {
  const tables = iptables.find((each) => each.family === family);
  if (tables === undefined) return [];
  const tool = family === 4 ? 'iptables' : 'ip6tables';
  const filter = new Map(Object.entries(tables.filter));
  const raw = new Map(Object.entries(tables.raw));
  if (tables.lacks && !mayDropForwarded(filter)) return [];

  const rules = rulesOf(filter, FORWARD_CHAIN);
  if (rules.length === 0)
    return [
      problem('firewall-missing', {
        place: `chain ${FORWARD_CHAIN} of ${tool}`,
        state: 'does not exist or is empty',
      }),
    ];
  const problems: Problem[] = [];
  if (repairAccepts(filter, rules).length > 0)
    problems.push(problem('firewall-order', { tool, chain: FORWARD_CHAIN, isRaw: false }));
  if (filter.has(POD_CHAIN) && filter.keys().every((chain) => jumpsTo(filter, chain, POD_CHAIN).length === 0))
    problems.push(
      problem('firewall-missing', {
        place: `jump to ${POD_CHAIN} in ${tool}`,
        state: 'does not exist',
      }),
    );
  if (
    subnets.some((subnet) => rawDrops(raw, subnet)) &&
    (rulesOf(raw, RAW_CHAIN).length === 0 || !rawComesFirst(raw, subnets))
  )
    problems.push(problem('firewall-order', { tool, chain: RAW_CHAIN, isRaw: true }));
  return problems;
}

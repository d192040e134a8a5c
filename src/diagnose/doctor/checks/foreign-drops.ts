/**
 * Finds foreign firewall rules that drop packets between containers of different hosts. Sample packets to and from each
 * peer are followed through all rules by the evaluator that `why` uses. Pure.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { DOCKER_TABLE } from '../../../dataplane/firewall/inspection/docker-nftables.ts';
import type { Ruleset } from '../../../dataplane/firewall/inspection/evaluator.ts';
import {
  type Crossing,
  crossingDrops,
  deliberateDrops,
  peerDrops,
} from '../../../dataplane/firewall/inspection/peer-drops.ts';
import { ACCEPTED_MARKS, anyPodIn, containerIn } from '../../../dataplane/firewall/inspection/samples.ts';
import { holdersOf } from '../../../dataplane/networks/peer-slices.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import { isOurRoute } from '../../../linux/ownership.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { type FirewallRecord, type HostRecord, type IptablesRecord, isUnknown } from '../host-record.ts';
import { bridgedNetworks } from '../named-networks.ts';

/** The most peers for which packets are followed. Each packet costs a pass over the rules. */
const PEERS_MAX = 32;
/** The same for each interface of each named network. */
const NAMED_PEERS_MAX = 8;

/** The container network and this host's subnet, in one address family. */
interface Addresses {
  readonly network: Cidr;
  readonly subnet: Cidr;
}

/** One problem for each rule. `needsRepair` says that tsflannel's iptables rules are missing or out of order. */
export function foreignDrops(
  record: HostRecord,
  firewall: FirewallRecord,
  addresses: Addresses,
  needsRepair: boolean,
): readonly Problem[] {
  const family = cidrFamily(addresses.subnet);
  const ruleset = rulesetOf(firewall, family, needsRepair);
  const samples = [
    { range: addresses.network, crossings: sharedCrossings(record, addresses) },
    ...(family === 4 ? namedSamples(record) : []),
  ];
  const drops = samples.flatMap(({ range, crossings }) => {
    const examined = new Map(crossings.map((each) => [each, crossingDrops(ruleset, each, ['new'])]));
    return peerDrops(ruleset, examined).map((drop) => ({ ...drop, range }));
  });

  const faults = drops.filter(({ scope }) => scope === 'all');
  const problems = [...groupBy(faults, ({ rule }) => rule)].map(([rule, same]) => {
    const certain = same.filter(({ isCertain }) => isCertain);
    const ranges = [...new Set((certain.length > 0 ? certain : same).map(({ range }) => range))];
    return problem(certain.length > 0 ? 'foreign-drop' : 'foreign-drop-possible', { rule, ranges });
  });
  return [...problems, ...deliberateDrops(drops)];
}

/** The rules to evaluate. Docker's nftables table is left out, because the agent reports its drops with better advice. */
export function rulesetOf(
  { iptables, nftables }: FirewallRecord,
  family: Family,
  needsRepair: boolean,
): Ruleset {
  const tables = iptables
    .filter((one) => one.family === family)
    .flatMap(({ filter, raw, others }) => [
      ...(needsRepair
        ? [{ table: 'filter', chains: beforeDocker(filter) }]
        : [
            { table: 'filter', chains: filter },
            { table: 'raw', chains: raw },
          ]),
      ...others,
    ]);
  return {
    iptables: tables.map(({ table, chains }) => new Map([[table, new Map(Object.entries(chains))]])),
    nftables: nftables.filter(({ table }) => table !== DOCKER_TABLE),
  };
}

/** The table with FORWARD cut off at Docker's rules. Later drops end once tsflannel's rules are repaired. */
function beforeDocker(filter: IptablesRecord['filter']): IptablesRecord['filter'] {
  const rules = filter['FORWARD']?.rules ?? [];
  const end = Math.max(
    0,
    rules.findIndex((rule) => rule.includes(' -j DOCKER')),
  );
  return { ...filter, FORWARD: { policy: 'ACCEPT', rules: rules.slice(0, end) } };
}

/** The way from a container of this host to one of each peer. */
function sharedCrossings(
  { kernel, interface: external }: HostRecord,
  { network, subnet }: Addresses,
): readonly Crossing[] {
  const family = cidrFamily(subnet);
  const { state, used = [] } = isUnknown(kernel) ? {} : kernel.value;
  const bridge = (state && bridgeRanges(state, [subnet])[0]?.bridge) ?? null;
  const hasPods = bridge !== null && !DOCKER_BRIDGES.includes(bridge);
  const addressIn = hasPods ? anyPodIn : containerIn;
  const uplink = isUnknown(external) ? null : firstUplink(external.value.host);
  const peers = used
    .filter(({ dst }) => cidrFamily(dst) === family)
    .slice(0, PEERS_MAX)
    .map(({ dst, route }) => ({
      ip: addressIn(dst),
      iface: route !== null && isOurRoute(route) ? route.iface : uplink,
    }));
  // A host without peers is checked for the first one that will join.
  const futurePeer = {
    ip: cidrContains(subnet, cidrBase(network)) ? cidrLast(network) : cidrBase(network),
    iface: uplink,
  };
  const mark = hasPods && { unsetMark: ACCEPTED_MARKS };
  return (peers.length > 0 ? peers : [futurePeer]).map(({ ip, iface }) => ({
    ...mark,
    src: addressIn(subnet),
    dst: ip,
    in: bridge,
    out: iface,
  }));
}

/** The same for each named network. */
function namedSamples(record: HostRecord): readonly { range: Cidr; crossings: readonly Crossing[] }[] {
  const { snapshot, kernel } = record;
  const routes = new Map(isUnknown(kernel) ? [] : kernel.value.used.map(({ dst, route }) => [dst, route]));
  const holders = (snapshot === null ? [] : holdersOf(snapshot)).toSorted((a, b) => a.slot - b.slot);
  const byInterface = groupBy(holders, ({ side }) => routes.get(side.subnet)?.iface ?? null);
  const mark = MARKS.sameNetwork.value;

  return bridgedNetworks(record).map(({ range, slice, bridge }) => ({
    range,
    crossings: [...byInterface].flatMap(([iface, behind]) =>
      behind
        .slice(0, NAMED_PEERS_MAX)
        .flatMap(({ slot }) => sliceOf(range, slot) ?? [])
        .map((remote) => ({
          mark,
          src: containerIn(slice),
          dst: containerIn(remote),
          in: bridge,
          out: iface,
        })),
    ),
  }));
}

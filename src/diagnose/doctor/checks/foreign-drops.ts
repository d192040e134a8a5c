/**
 * Finds foreign firewall rules that drop packets between containers of different hosts. Sample packets to and from each
 * peer are followed through all rules by the evaluator that `why` uses. Pure.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { DOCKER_TABLE } from '../../../dataplane/firewall/inspection/docker-nftables.ts';
import type { Ruleset } from '../../../dataplane/firewall/inspection/evaluator.ts';
import { networkDrops } from '../../../dataplane/firewall/inspection/network-drops.ts';
import {
  crossingDrops,
  deliberateDrops,
  type ScopedDrop,
} from '../../../dataplane/firewall/inspection/peer-drops.ts';
import { ACCEPTED_MARKS, anyPodIn, containerIn } from '../../../dataplane/firewall/inspection/samples.ts';
import type { Marks, Side } from '../../../dataplane/firewall/inspection/total-block.ts';
import { holdersOf } from '../../../dataplane/networks/peer-slices.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrFamily,
  cidrLast,
  cidrLength,
  cidrOf,
} from '../../../lib/net/cidr.ts';
import type { Family, Ip } from '../../../lib/net/ip.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import { isOurRoute } from '../../../linux/ownership.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { type FirewallRecord, type HostRecord, type IptablesRecord, isUnknown } from '../host-record.ts';
import { bridgedNetworks } from '../named-networks.ts';

/** The most peers for which packets are followed. Each packet costs a pass over the rules. */
const PEERS_MAX = 32;
/** The most peers for which packets are followed on each interface of each named network. */
const NAMED_PEERS_MAX = 8;

/** The container network and this host's subnet, in one address family. */
interface Addresses {
  readonly network: Cidr;
  readonly subnet: Cidr;
}

/** This host's and its peers' parts of the shared network or of a named one. */
interface NetworkSides {
  readonly range: Cidr;
  readonly local: Side;
  readonly peers: readonly Side[];
  /** The peers for which a ping is followed. */
  readonly samplePeers: readonly Side[];
  /** Chooses the sample container of a subnet. */
  readonly addressIn: (subnet: Cidr) => Ip;
  readonly marks: Marks;
}

/**
 * The problems of foreign rules that drop container traffic, one for each rule. `needsRepair` says that
 * tsflannel's iptables rules are missing or out of order.
 */
export function foreignDrops(
  record: HostRecord,
  firewall: FirewallRecord,
  addresses: Addresses,
  needsRepair: boolean,
): readonly Problem[] {
  const family = cidrFamily(addresses.subnet);
  const ruleset = rulesetOf(firewall, family, needsRepair);
  const networks = [sharedNetwork(record, addresses), ...(family === 4 ? namedNetworks(record) : [])];
  const drops = networks.flatMap((network) =>
    dropsIn(ruleset, network).map((drop) => ({ ...drop, range: network.range })),
  );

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

/**
 * The table with FORWARD cut off at Docker's rules. Later drops are ignored: once repaired, tsflannel's rules accept
 * the packets first.
 */
function beforeDocker(filter: IptablesRecord['filter']): IptablesRecord['filter'] {
  const rules = filter['FORWARD']?.rules ?? [];
  const end = Math.max(
    0,
    rules.findIndex((rule) => rule.includes(' -j DOCKER')),
  );
  return { ...filter, FORWARD: { policy: 'ACCEPT', rules: rules.slice(0, end) } };
}

/**
 * The drops that hit new connections between a sample container of this host and one of each sample peer, plus the
 * drops that block all peers.
 */
function dropsIn(ruleset: Ruleset, network: NetworkSides): readonly ScopedDrop[] {
  const { local, peers, samplePeers, addressIn, marks } = network;
  const examined = samplePeers.map(({ subnet, iface }) => {
    const addresses = { src: addressIn(local.subnet), dst: addressIn(subnet) };
    const crossing = { ...marks, ...addresses, in: local.iface, out: iface };
    return [crossing, crossingDrops(ruleset, crossing, ['new'])] as const;
  });
  return networkDrops(ruleset, new Map(examined), local, peers, marks);
}

function sharedNetwork({ kernel, interface: external }: HostRecord, addresses: Addresses): NetworkSides {
  const { network, subnet } = addresses;
  const { state, used = [] } = isUnknown(kernel) ? {} : kernel.value;
  const bridge = (state && bridgeRanges(state, [subnet])[0]?.bridge) ?? null;
  const hasPods = bridge !== null && !DOCKER_BRIDGES.includes(bridge);
  const uplink = isUnknown(external) ? null : firstUplink(external.value.host);
  const present = used
    .filter(({ dst }) => cidrFamily(dst) === cidrFamily(subnet))
    .map(({ dst, route }) => ({
      subnet: dst,
      iface: route !== null && isOurRoute(route) ? route.iface : uplink,
    }));
  const peers = present.length > 0 ? present : [{ subnet: futureSubnet(addresses), iface: uplink }];
  return {
    range: network,
    local: { subnet, iface: bridge },
    peers,
    samplePeers: peers.slice(0, PEERS_MAX),
    addressIn: hasPods ? anyPodIn : containerIn,
    marks: hasPods ? { unsetMark: ACCEPTED_MARKS } : {},
  };
}

/** A subnet that stands for the first peer of a host that has none yet. */
function futureSubnet({ network, subnet }: Addresses): Cidr {
  const ip = cidrContains(subnet, cidrBase(network)) ? cidrLast(network) : cidrBase(network);
  return cidrOf(ip, cidrLength(subnet));
}

function namedNetworks(record: HostRecord): readonly NetworkSides[] {
  const { snapshot, kernel } = record;
  const routes = new Map(isUnknown(kernel) ? [] : kernel.value.used.map(({ dst, route }) => [dst, route]));
  const holders = (snapshot === null ? [] : holdersOf(snapshot)).toSorted((a, b) => a.slot - b.slot);

  return bridgedNetworks(record).map(({ range, slice, bridge }) => {
    const peers = holders.flatMap(({ slot, side }) => {
      const subnet = sliceOf(range, slot);
      return subnet === null ? [] : { subnet, iface: routes.get(side.subnet)?.iface ?? null };
    });
    const byInterface = [...groupBy(peers, ({ iface }) => iface).values()];
    return {
      range,
      local: { subnet: slice, iface: bridge },
      peers,
      samplePeers: byInterface.flatMap((behind) => behind.slice(0, NAMED_PEERS_MAX)),
      addressIn: containerIn,
      marks: { mark: MARKS.sameNetwork.value },
    };
  });
}

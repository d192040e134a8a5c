/**
 * Finds foreign firewall rules that drop packets between containers of different hosts. Sample packets to and from each
 * peer are followed through all rules by the evaluator that `why` uses. Pure.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { sliceOf } from '../../../cluster/state/networks/named-network.ts';
import { DOCKER_TABLE } from '../../../dataplane/firewall/inspection/docker-nftables.ts';
import { findDrops, type Hook, type Ruleset } from '../../../dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../../dataplane/firewall/inspection/packet-match.ts';
import { ACCEPTED_MARKS, anyPodIn, containerIn } from '../../../dataplane/firewall/inspection/samples.ts';
import { holdersOf } from '../../../dataplane/networks/peer-slices.ts';
import { groupBy } from '../../../lib/group-by.ts';
import { bridgeRanges } from '../../../lib/net/bridges.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../../lib/net/ip.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import { MARKS } from '../../../linux/firewall/marks.ts';
import { isOurRoute } from '../../../linux/ownership.ts';
import { DOCKER_BRIDGES } from '../../../runtime/names.ts';
import { type FirewallRecord, type HostRecord, type IptablesRecord, isUnknown } from '../host-record.ts';
import { bridgedNetworks } from '../named-networks.ts';

/** The hooks that forwarded packets pass. */
const HOOKS: readonly Hook[] = ['prerouting', 'forward', 'postrouting'];
/** The most peers for which packets are followed. Each packet costs a pass over the rules. */
const PEERS_MAX = 32;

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
    { range: addresses.network, packets: samplePackets(record, addresses) },
    ...(family === 4 ? namedSamples(record) : []),
  ];
  const drops = samples.flatMap(({ range, packets }) =>
    packets.flatMap((packet) => findDrops(ruleset, HOOKS, packet)).map((drop) => ({ ...drop, range })),
  );
  return [...groupBy(drops, ({ rule }) => rule)].map(([rule, same]) => {
    const certain = same.filter(({ isCertain }) => isCertain);
    const ranges = [...new Set((certain.length > 0 ? certain : same).map(({ range }) => range))];
    return problem(certain.length > 0 ? 'foreign-drop' : 'foreign-drop-possible', { rule, ranges });
  });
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

/** The first packet of a ping in each direction, between a container of this host and one of each peer. */
function samplePackets(
  { kernel, interface: external }: HostRecord,
  { network, subnet }: Addresses,
): readonly Packet[] {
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
  const packets = (peers.length > 0 ? peers : [futurePeer]).flatMap((peer) =>
    pings(addressIn(subnet), bridge, peer),
  );
  return hasPods ? packets.map((packet) => ({ ...packet, unsetMark: ACCEPTED_MARKS })) : packets;
}

/** The same for each named network, with one peer for each interface that leads to peers. */
function namedSamples(record: HostRecord): readonly { range: Cidr; packets: readonly Packet[] }[] {
  const { snapshot, kernel } = record;
  const routes = new Map(isUnknown(kernel) ? [] : kernel.value.used.map(({ dst, route }) => [dst, route]));
  const holders = (snapshot === null ? [] : holdersOf(snapshot)).toSorted((a, b) => a.slot - b.slot);
  const byInterface = groupBy(holders, ({ side }) => routes.get(side.subnet)?.iface ?? null);
  return bridgedNetworks(record).map(({ range, slice, bridge }) => ({
    range,
    packets: [...byInterface].flatMap(([iface, [{ slot }]]) => {
      const remote = sliceOf(range, slot);
      const packets =
        remote === null ? [] : pings(containerIn(slice), bridge, { ip: containerIn(remote), iface });
      return packets.map((packet) => ({ ...packet, mark: MARKS.sameNetwork.value }));
    }),
  }));
}

function pings(
  local: Ip,
  bridge: string | null,
  { ip, iface }: { ip: Ip; iface: string | null },
): readonly Packet[] {
  const ping = { protocol: ipFamily(local) === 4 ? 'icmp' : 'icmpv6', port: null, state: 'new' } as const;
  return [
    { ...ping, src: ip, dst: local, in: iface, out: bridge },
    { ...ping, src: local, dst: ip, in: bridge, out: iface },
  ];
}

/**
 * Finds foreign firewall rules that drop packets between containers of different hosts. Sample packets to and from each
 * peer are followed through all rules by the evaluator that `why` uses. Pure.
 */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { DOCKER_TABLE } from '../../../dataplane/firewall/inspection/docker-nftables.ts';
import {
  type Drop,
  findDrops,
  type Hook,
  type Packet,
  type Ruleset,
} from '../../../dataplane/firewall/inspection/evaluator.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, cidrLast } from '../../../lib/net/cidr.ts';
import { type Family, ipAdd } from '../../../lib/net/ip.ts';
import { isOurRoute } from '../../../linux/ownership.ts';
import { LEASE_BRIDGES } from '../../../runtime/names.ts';
import { type FirewallRecord, type HostRecord, type IptablesRecord, isUnknown } from '../host-record.ts';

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
  const ruleset = rulesetOf(firewall, cidrFamily(addresses.subnet), needsRepair);
  const drops = samplePackets(record, addresses).flatMap((packet) => findDrops(ruleset, HOOKS, packet));
  const certain = new Set(drops.filter(({ isCertain }) => isCertain).map(({ rule }) => rule));
  return [...new Set(drops.map(({ rule }) => rule))].map((rule) =>
    dropProblem({ rule, isCertain: certain.has(rule) }, addresses.network),
  );
}

/** The rules to evaluate. Docker's nftables table is left out, because the agent reports its drops with better advice. */
function rulesetOf({ iptables, nftables }: FirewallRecord, family: Family, needsRepair: boolean): Ruleset {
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
  const bridge =
    state?.addresses.find(({ iface, ip }) => LEASE_BRIDGES.includes(iface) && cidrContains(subnet, ip))
      ?.iface ?? null;
  const uplink = isUnknown(external) ? null : external.value.host.iface;
  const peers = used
    .filter(({ dst }) => cidrFamily(dst) === family)
    .slice(0, PEERS_MAX)
    .map(({ dst, route }) => ({
      ip: ipAdd(cidrBase(dst), 2),
      iface: route !== null && isOurRoute(route) ? route.iface : uplink,
    }));
  // A host without peers is checked for the first one that will join.
  const futurePeer = {
    ip: cidrContains(subnet, cidrBase(network)) ? cidrLast(network) : cidrBase(network),
    iface: uplink,
  };
  const local = ipAdd(cidrBase(subnet), 2);
  const ping = { protocol: family === 4 ? 'icmp' : 'icmpv6', port: null, state: 'new' } as const;
  return (peers.length > 0 ? peers : [futurePeer]).flatMap(({ ip, iface }) => [
    { ...ping, src: ip, dst: local, in: iface, out: bridge },
    { ...ping, src: local, dst: ip, in: bridge, out: iface },
  ]);
}

function dropProblem({ rule, isCertain }: Drop, network: Cidr): Problem {
  return problem(isCertain ? 'foreign-drop' : 'foreign-drop-possible', { rule, network });
}

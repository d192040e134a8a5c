/**
 * The check of the firewall: whether our rules exist and come before those that would drop our packets, and whether rules
 * of other programs drop packets between containers of different hosts. Pure. Other programs' rules are read as text; a
 * drop after a rule that may accept our packets is only a warning.
 */

import type { Problem } from '../../../api/status.ts';
import type { Evaluation } from '../../../api/why.ts';
import { subnetOf } from '../../../cluster/state/lease.ts';
import { evaluatePacket, type Packet } from '../../../dataplane/firewall/inspection/evaluator.ts';
import { NFT_TABLE } from '../../../dataplane/firewall/rules/ingress-filter.ts';
import { FORWARD_CHAIN, repairAccepts } from '../../../dataplane/firewall/rules/iptables-filter.ts';
import { RAW_CHAIN, rawDrops, repairRaw } from '../../../dataplane/firewall/rules/iptables-raw.ts';
import {
  type Cidr,
  cidrBase,
  cidrContains,
  cidrFamily,
  cidrLast,
  cidrsOverlap,
  hostCidr,
  parseCidr,
} from '../../../lib/net/cidr.ts';
import { FAMILIES, type Family, ipAdd, parseIp } from '../../../lib/net/ip.ts';
import { rulesOf } from '../../../linux/firewall/iptables-text.ts';
import type { NftChain } from '../../../linux/firewall/nft-chains.ts';
import { LEASE_BRIDGES } from '../../../runtime/names.ts';
import type { FirewallRecord, HostRecord } from '../host-record.ts';
import { isUnknown } from '../host-record.ts';
import { failed, NO_SUBNET, type Verdict, warning } from './verdict.ts';

/** The chains that our nftables table always has. */
const OUR_CHAINS = ['prerouting', 'postrouting'];
/** The hooks that forwarded packets pass. */
const HOOKS = ['prerouting', 'forward', 'postrouting'];
/** Docker's own nftables tables, which are skipped: the agent reports when their rules drop our packets. */
const DOCKER_TABLES = ['docker-bridges'];
const RESTORE =
  'Start the agent to restore the rules. If it runs, "tsflannel doctor --fix" has it check again.';

export function evaluateFirewall(record: HostRecord): Verdict {
  const { agent, firewall, snapshot, options } = record;
  if (snapshot?.own == null) return NO_SUBNET;
  if (snapshot.config.Backend.Type === 'alloc') return { skipped: 'the alloc backend sets no rules' };
  if (isUnknown(firewall)) return { skipped: firewall.unknown };
  const found = firewall.value;
  const { own, config } = snapshot;
  // Whether the agent already reports a blocking rule, with advice for the program that made it.
  const isReported =
    agent.state === 'running' && agent.status.problems.some(({ code }) => code === 'forwarding-blocked');
  return FAMILIES.flatMap((family) => {
    const network = family === 4 ? config.Network : config.IPv6Network;
    const subnet = subnetOf(own, family);
    if (network === undefined || subnet === null) return [];
    const ours = [
      ...ourTable(found, family),
      ...(options.forwardRules ? ourChains(found, family, subnet) : []),
    ];
    if (isReported) return ours;
    const packet = packetFromPeer(record, network, subnet);
    return [...ours, ...dropsInIptables(found, family, network), ...dropsInNftables(found, network, packet)];
  });
}

function ourTable({ nftables }: FirewallRecord, family: Family): readonly Problem[] {
  const ip = family === 4 ? 'ip' : 'ip6';
  const ours = nftables.filter((chain) => chain.family === ip && chain.table === NFT_TABLE);
  const missing = OUR_CHAINS.filter((name) => !ours.some((chain) => chain.name === name));
  if (missing.length === 0) return [];
  const what =
    missing.length === OUR_CHAINS.length
      ? 'does not exist'
      : `has no chain ${missing.join(' and no chain ')}`;
  return [failed('firewall-missing', `Our nftables table ${ip} ${NFT_TABLE} ${what}.`, RESTORE)];
}

/**
 * Checks that the jumps to our iptables chains come before other rules. The rules inside our chains are not checked.
 */
function ourChains({ iptables }: FirewallRecord, family: Family, subnet: Cidr): readonly Problem[] {
  const tables = iptables.find((each) => each.family === family);
  if (tables === undefined) return [];
  const tool = family === 4 ? 'iptables' : 'ip6tables';
  const filter = new Map(Object.entries(tables.filter));
  const raw = new Map(Object.entries(tables.raw));
  const rules = rulesOf(filter, FORWARD_CHAIN);
  if (rules.length === 0)
    return [
      failed(
        'firewall-missing',
        `Our chain ${FORWARD_CHAIN} of ${tool} does not exist or is empty.`,
        RESTORE,
      ),
    ];
  const problems: Problem[] = [];
  if (repairAccepts(filter, rules).length > 0)
    problems.push(
      failed(
        'firewall-order',
        `In ${tool} the jump to our chain ${FORWARD_CHAIN} is missing, or comes after rules of other programs.`,
        RESTORE,
      ),
    );
  if (
    rawDrops(raw, subnet) &&
    (rulesOf(raw, RAW_CHAIN).length === 0 || repairRaw(raw, rulesOf(raw, RAW_CHAIN)).length > 0)
  )
    problems.push(
      failed(
        'firewall-order',
        `In the raw table of ${tool} our chain ${RAW_CHAIN} is missing, or comes after Docker's drops.`,
        RESTORE,
      ),
    );
  return problems;
}

/**
 * Finds drops before the jump to DOCKER-USER, which leads to our rules. A rule that tests more than addresses is ignored.
 */
function dropsInIptables({ iptables }: FirewallRecord, family: Family, network: Cidr): readonly Problem[] {
  const tables = iptables.find((each) => each.family === family);
  const forward = tables?.filter['FORWARD']?.rules ?? [];
  const jump = forward.indexOf('-A FORWARD -j DOCKER-USER');
  const before = forward.slice(0, Math.max(jump, 0));
  return before
    .filter((rule) => isDrop(IPTABLES_DROP, rule, network))
    .map((rule) =>
      foreignDrop(`"iptables ${rule}"`, family === 4 ? 'iptables -S FORWARD' : 'ip6tables -S FORWARD'),
    );
}

const IPTABLES_DROP = /^-A FORWARD((?: -[sd] \S+)*) -j (?:DROP|REJECT)(?: --reject-with \S+)?$/;

/** A packet from a container of another host to one of this host. */
function packetFromPeer({ kernel, interface: external }: HostRecord, network: Cidr, subnet: Cidr): Packet {
  const { addresses } = isUnknown(kernel) ? { addresses: [] } : kernel.value.state;
  const bridge = addresses.find(({ iface, ip }) => LEASE_BRIDGES.includes(iface) && cidrContains(subnet, ip));
  const sources = [cidrBase(network), cidrLast(network)];
  return {
    src: sources.find((ip) => !cidrContains(subnet, ip)) ?? cidrBase(network),
    dst: ipAdd(cidrBase(subnet), 2),
    in: isUnknown(external) ? null : external.value.host.iface,
    out: bridge?.iface ?? null,
    protocol: cidrFamily(subnet) === 4 ? 'icmp' : 'icmpv6',
    port: null,
    state: 'new',
  };
}

function dropsInNftables({ nftables }: FirewallRecord, network: Cidr, packet: Packet): readonly Problem[] {
  const families = [cidrFamily(network) === 4 ? 'ip' : 'ip6', 'inet'];
  return nftables
    .filter((chain) => families.includes(chain.family) && HOOKS.includes(chain.hook ?? ''))
    .filter(({ table }) => table !== NFT_TABLE && !DOCKER_TABLES.includes(table))
    .flatMap((chain) => {
      const table = nftables.filter((one) => one.family === chain.family && one.table === chain.table);
      return firstDrop(chain, network, evaluationOf(chain, table, packet));
    });
}

/** The verdict of one chain that has a hook, and of the chains of its table that it jumps to. */
function evaluationOf(chain: NftChain, table: readonly NftChain[], packet: Packet): Evaluation['verdict'] {
  const { hook } = chain;
  if (hook !== 'prerouting' && hook !== 'forward') return 'unsure';
  const chains = table.filter((one) => one === chain || one.hook === null);
  return evaluatePacket({ iptables: [], nftables: chains }, [hook], packet).verdict;
}

const NFT_DROP =
  /^((?:ip6? [sd]addr \S+ )*)(?:counter (?:packets \d+ bytes \d+ )?)?(?:log (?:prefix "[^"]*" )?)?(?:drop|reject(?: with \S+ \S+)?)(?: comment ".*")?$/;

function firstDrop(chain: NftChain, network: Cidr, verdict: Evaluation['verdict']): readonly Problem[] {
  const { family, table, name, rules, policy } = chain;
  const place = `chain ${name} of the table ${family} ${table}`;
  const list = `nft list table ${family} ${table}`;
  const at = rules.findIndex((rule) => isDrop(NFT_DROP, rule, network));
  const before = at < 0 ? rules : rules.slice(0, at);
  const mayPass = before.some((rule) => /\b(accept|return|jump|goto|vmap)\b/.test(rule));
  const rule = rules[at];
  if ((rule === undefined && policy !== 'drop') || (mayPass && verdict === 'pass')) return [];
  const what = rule === undefined ? `the policy of ${place}` : `"${rule}" in ${place}`;
  return mayPass && verdict !== 'drop' ? [doubtfulDrop(what, network, list)] : [foreignDrop(what, list)];
}

/** Whether a rule has the form of `pattern`, and every address in the pattern's first group overlaps the network. */
function isDrop(pattern: RegExp, rule: string, network: Cidr): boolean {
  const [, conditions] = pattern.exec(rule) ?? [];
  if (conditions === undefined) return false;
  return conditions.split(' ').every((word) => {
    const ip = parseIp(word);
    const cidr = ip === undefined ? parseCidr(word) : hostCidr(ip);
    return cidr === undefined || cidrsOverlap(cidr, network);
  });
}

function foreignDrop(what: string, list: string): Problem {
  return failed(
    'foreign-drop',
    `A firewall rule of another program drops packets between containers of different hosts: ${what}.`,
    `Remove the rule, or accept the container network before it; "${list}" shows it.`,
  );
}

function doubtfulDrop(what: string, network: Cidr, list: string): Problem {
  return warning(
    'foreign-drop-possible',
    `A firewall rule of another program drops forwarded packets unless an earlier rule accepts them: ${what}.`,
    `Check with "${list}" that packets of ${network} are accepted.`,
  );
}

/**
 * Shows that no foreign firewall rule sees the packets of a scope. It does not work out what a rule does. Each rule on
 * the packets' way must have one of these shapes, and any other is an objection, even one that only counts:
 *
 * - An iptables rule whose addresses, interfaces or protocol exclude the packets, or that is only for the host's own
 *   addresses. iptables tests these first, so the rest of the rule never runs.
 * - The jumps to tsflannel's chains, and the accepts there. What follows an accept in its table is not on the way.
 * - Docker's masquerade of the network's bridge, which tsflannel's earlier NAT chain keeps the packets from.
 *
 * A base chain of nftables on the way must have no rules, and accept by its policy. Pure.
 */
import { type Cidr, cidrCovers, cidrsOverlap, parseCidr, toCidr } from '../../../lib/net/cidr.ts';
import { type ChainTable, quickPrefixes, rulesOf } from '../../../linux/firewall/iptables/iptables-text.ts';
import { MARKS, markMatch } from '../../../linux/firewall/marks.ts';
import { isOfIptables, type NftChain } from '../../../linux/firewall/nft/nft-chains.ts';
import { isOwnTable } from '../../../linux/firewall/nft/nft-description.ts';
import type { Ruleset } from '../../../linux/firewall/read/ruleset.ts';
import { namesInterface } from '../../firewall/rules/foreign/foreign-rule.ts';
import { FORWARD_CHAIN } from '../../firewall/rules/iptables/iptables-filter.ts';
import { RAW_CHAIN } from '../../firewall/rules/iptables/iptables-raw.ts';
import { DOCKER_USER } from '../../firewall/rules/iptables/pod-chain.ts';
import { firstObjection, type Objection, type ProofScope } from './scope.ts';

const IPTABLES_HOOKS = ['PREROUTING', 'FORWARD', 'POSTROUTING'];
/** The only jumps that are followed, by the chain that has them. They form no loop. */
const JUMPS: ReadonlyMap<string, string> = new Map([
  ['PREROUTING', RAW_CHAIN],
  ['FORWARD', DOCKER_USER],
  [DOCKER_USER, FORWARD_CHAIN],
]);
/** The accepts of tsflannel's chains. The isolation table marks every packet that it passes within a named network. */
const ACCEPTS = ['-j ACCEPT', `${markMatch(MARKS.sameNetwork)} -j ACCEPT`];
/** Splits a rule into the conditions that iptables-save prints first, each with its `!`, and the rest. */
const RULE = new RegExp(
  `^-A \\S+${[...'sdiop'].map((flag) => `(?:( !)? -${flag} (\\S+))?`).join('')} ?(.*)$`,
);
const FOR_HOST = /^-m addrtype --(src|dst)-type LOCAL -j /;
const QUOTE_CHARS_MAX = 100;

/** The addresses in `within` that are not in `except`. */
interface Addresses {
  readonly within: Cidr;
  readonly except?: Cidr;
}

const ANYWHERE: Addresses = { within: toCidr('0.0.0.0/0') };

/** Packets that tsflannel's rules treat alike. */
interface Packets {
  readonly protocol: 'tcp' | 'icmp';
  readonly src: Addresses;
  readonly dst: Addresses;
  readonly in: string;
  /** Null before routing. */
  readonly out: string | null;
  readonly bridge: string;
}

/** Whether a condition holds for all of some packets, or for none. Null if it holds for some, or is not understood. */
type Holds = boolean | null;

export function ruleObjection(ruleset: Ruleset, scope: ProofScope): Objection {
  const { iptables, nftables, unreadable, skippedTables: [skipped] = [] } = ruleset;
  if (unreadable !== undefined) return unreadable;
  if (skipped !== undefined) return `the nftables table ${skipped} is too large to check`;

  const tables = iptables.flatMap((variant) => [...variant]);
  const isListedTwice = (chain: NftChain): boolean =>
    chain.family === 'ip' &&
    isOfIptables(chain) &&
    chain.hook === chain.name.toLowerCase() &&
    tables.some(([name, chains]) => name === chain.table && chains.has(chain.name));
  const allPackets = packetsOf(scope);
  return (
    firstObjection(nftables, (chain) => (isListedTwice(chain) ? null : chainObjection(chain))) ??
    firstObjection(tables, ([name, chains]) =>
      firstObjection(allPackets, (packets) => tableObjection(name, chains, packets)),
    )
  );
}

function chainObjection({ family, table, name, hook, policy, rules }: NftChain): Objection {
  if (hook === null || isOwnTable(table) || family === 'ip6' || family === 'arp') return null;
  // A bridge passes the frames that the host routes through its own hooks `input` and `output`.
  if (family !== 'bridge' && (hook === 'input' || hook === 'output')) return null;
  if (rules.length === 0 && policy === 'accept') return null;
  return `the chain ${name} of the nftables table ${family} ${table} may see container traffic`;
}

/** Both directions of each network on each uplink, and the ICMP errors. A subnet is split as in tsflannel's accepts. */
function packetsOf({ networks, uplinks }: ProofScope): readonly Packets[] {
  return networks.flatMap(({ bridge, range, local }) => {
    const remote = { within: range, except: local };
    return quickPrefixes(local).flatMap((within) =>
      uplinks.flatMap((uplink): readonly Packets[] => [
        { protocol: 'tcp', src: { within }, dst: remote, in: bridge, out: uplink, bridge },
        { protocol: 'tcp', src: remote, dst: { within }, in: uplink, out: bridge, bridge },
        { protocol: 'icmp', src: ANYWHERE, dst: { within }, in: uplink, out: bridge, bridge },
      ]),
    );
  });
}

function tableObjection(table: string, chains: ChainTable, packets: Packets): Objection {
  // NAT chains see only the first packet of a connection.
  if (table === 'nat' && packets.protocol === 'icmp') return null;
  return firstObjection(IPTABLES_HOOKS, (hook) => {
    const end = follow(chains, hook, hook === 'PREROUTING' ? { ...packets, out: null } : packets);
    if (end === 'accepted' || (end === 'passed' && chains.get(hook)?.policy !== 'DROP')) return null;
    const rule = end === 'passed' ? `-P ${hook} DROP` : end.rule.slice(0, QUOTE_CHARS_MAX);
    return `the rule "iptables -t ${table} ${rule}" may see container traffic`;
  });
}

/** Follows packets through a chain: all are accepted, some may pass it, or they meet a rule of no harmless shape. */
function follow(
  chains: ChainTable,
  chain: string,
  packets: Packets,
): 'accepted' | 'passed' | { readonly rule: string } {
  const isOurs = chain === RAW_CHAIN || chain === FORWARD_CHAIN;
  // Both chains decide about an error as they would if conntrack knew its connection.
  if (isOurs && packets.protocol === 'icmp') return 'accepted';
  const next = JUMPS.get(chain);
  for (const rule of rulesOf(chains, chain)) {
    const { holds, rest } = testRule(rule, packets);
    if (holds === false || FOR_HOST.test(rest)) continue;
    if (chain === 'POSTROUTING' && isDockerMasquerade(rule, packets.bridge)) continue;
    if (isOurs && holds && rest === '-j RETURN') break;

    const isAccept = isOurs && ACCEPTS.includes(rest);
    if (!isAccept && (next === undefined || rest !== `-j ${next}`)) return { rule };
    const end = isAccept || next === undefined ? 'accepted' : follow(chains, next, packets);
    if (end === 'accepted' ? holds : end !== 'passed') return end;
  }
  return 'passed';
}

function isDockerMasquerade(rule: string, bridge: string): boolean {
  return /^-A \S+ -s \S+ ! -o (\S+) -j MASQUERADE$/.exec(rule)?.[1] === bridge;
}

/** Tests the leading conditions of a rule, and returns its remaining text. */
function testRule(rule: string, packets: Packets): { readonly holds: Holds; readonly rest: string } {
  const [, ...parts] = RULE.exec(rule) ?? [];
  const tests: readonly ((value: string) => Holds)[] = [
    (value) => hasAddresses(value, packets.src),
    (value) => hasAddresses(value, packets.dst),
    (value) => namesInterface(value.replace(/\+$/, '*'), packets.in),
    (value) => namesInterface(value.replace(/\+$/, '*'), packets.out),
    (value) => (/^(tcp|udp|icmp|sctp|esp|ah|gre)$/.test(value) ? value === packets.protocol : null),
  ];
  const results = tests.map((test, at): Holds => {
    const value = parts[2 * at + 1];
    if (value === undefined) return true;
    const result = test(value);
    return result === null ? null : result === (parts[2 * at] === undefined);
  });
  const holds = results.includes(false) ? false : results.every(Boolean) || null;
  return { holds, rest: parts.at(-1) ?? '' };
}

function hasAddresses(text: string, { within, except }: Addresses): Holds {
  const prefix = parseCidr(text);
  if (prefix === undefined) return null;
  if (!cidrsOverlap(prefix, within) || (except !== undefined && cidrCovers(except, prefix))) return false;
  return cidrCovers(prefix, within) || null;
}

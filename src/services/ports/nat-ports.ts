/**
 * Finds the ports of this host that other programs' destination NAT passes on: published ports, Kubernetes' hostPorts and
 * NodePorts, and forwards to virtual machines. Pure. Rules that name no port, or look it up in a named map, are not found.
 */
import { PORT_MAX } from '../../config/limits.ts';
import { PORT_PROTOCOLS, type PortRange, rangesOverlap } from '../../config/ports.ts';
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { cached, NONE } from '../../lib/immutable.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { isOfIptables } from '../../linux/firewall/nft-chains.ts';
import {
  type ClientMatch,
  type Exposure,
  includesAny,
  iptablesClients,
  matchesExternalClients,
  nftClients,
  nftValues,
} from './nat-clients.ts';

export interface NatPort extends PortRange {
  /** Whether Docker or Podman has written the rule. */
  readonly isPublished: boolean;
  /** Whether external clients meet the rule, and not only those of a LAN or of some sources. */
  readonly isExternal: boolean;
  /** Where the first port leads; null unless the rule names one address. */
  readonly to: { readonly ip: Ip; readonly port: number } | null;
}

/** What a rule of either tool says about a new connection from another machine. */
interface NatRule {
  /** Each of these is null if the rule matches any. */
  readonly protocols: readonly string[] | null;
  readonly ports: readonly string[] | null;
  readonly clients: ClientMatch;
  /** Whether it matches only loopback traffic, or only traffic for other machines. */
  readonly isForOthers: boolean;
  readonly jump: string | undefined;
  /** The new destination, as `ADDRESS:PORT` or a part of that; undefined if the rule translates nothing. */
  readonly translation: string | undefined;
}

/** A base chain of the prerouting hook, with the chains of its table. */
interface NatTable {
  readonly name: string;
  readonly base: string;
  readonly rules: (chain: string) => readonly NatRule[];
}

/** Both bound the work for chains that jump to each other many times. */
const DEPTH_MAX = 16;
const RULE_VISITS_MAX = 300_000;
const ALL_PORTS = PORT_PROTOCOLS.map((protocol): PortRange => ({ protocol, first: 1, last: PORT_MAX }));
/** Matches `TABLE CHAIN`. */
const OF_RUNTIME = /^(nat (DOCKER$|NETAVARK-)|docker-bridges |netavark )/;

// Podman jumps to one chain for each published port.
const iptablesRules = cached((lines: readonly string[]) => lines.map(iptablesRule));
const nftRules = cached((lines: readonly string[]) => lines.map(nftRule));

/** `addresses` are this host's, without those of loopback. Null if the rules are too many or cannot all be read. */
export function natPorts(
  ruleset: Ruleset,
  addresses: readonly Ip[],
  exposure: Exposure,
): readonly NatPort[] | null {
  if (ruleset.unreadable !== undefined) return null;
  const found: NatPort[] = [];
  let visits = 0;

  function follow(
    table: NatTable,
    chain: string,
    arriving: readonly PortRange[],
    isExternalChain: boolean,
    depth: number,
  ): void {
    const rules = table.rules(chain);
    visits += rules.length;
    if (depth > DEPTH_MAX || visits > RULE_VISITS_MAX) return;
    const isPublished = OF_RUNTIME.test(`${table.name} ${chain}`);
    for (const rule of rules) {
      const matched = isForHost(rule, addresses) ? matchedPorts(rule, arriving) : [];
      if (matched.length === 0) continue;
      const isExternal = isExternalChain && matchesExternalClients(rule.clients, exposure);
      if (rule.jump !== undefined) follow(table, rule.jump, matched, isExternal, depth + 1);
      if (rule.translation === undefined) continue;
      for (const range of matched.filter(({ first, last }) => first > 1 || last < PORT_MAX))
        found.push({ ...range, isPublished, isExternal, to: destinationOf(rule.translation, range) });
    }
  }

  for (const table of natTables(ruleset)) follow(table, table.base, ALL_PORTS, true, 0);
  return visits > RULE_VISITS_MAX ? null : found;
}

function natTables({ iptables, nftables }: Ruleset): readonly NatTable[] {
  // The usual iptables-save repeats one of the two variants.
  const saved = new Map(
    iptables.flatMap((variant) => variant.get('nat') ?? []).map((nat) => [JSON.stringify([...nat]), nat]),
  );
  const ofIptables = [...saved.values()].map((nat) => ({
    name: 'nat',
    base: 'PREROUTING',
    rules: (chain: string) => iptablesRules(nat.get(chain)?.rules ?? NONE),
  }));
  // iptables-save leaves out a table that has native rules.
  const isSaved = ofIptables.some(({ rules, base }) => rules(base).length > 0);
  const foreign = nftables.filter(
    ({ family, table }) => (family === 'ip' || family === 'inet') && !/^tsflannel(-|$)/.test(table),
  );
  const bases = foreign.filter((chain) => chain.hook === 'prerouting' && !(isSaved && isOfIptables(chain)));
  const ofNftables = bases.map(({ family, table, name }) => {
    const chains = foreign.filter((chain) => chain.family === family && chain.table === table);
    const byName = new Map(chains.map((chain) => [chain.name, chain.rules]));
    return { name: table, base: name, rules: (chain: string) => nftRules(byName.get(chain) ?? NONE) };
  });
  return [...ofIptables, ...ofNftables];
}

function iptablesRule(line: string): NatRule {
  const text = withoutComment(line);
  const listOf = (option: string): readonly string[] | null =>
    new RegExp(`(?<! !) ${option} (\\S+)`).exec(text)?.[1]?.split(',') ?? null;
  const [target] = listOf('-[jg]') ?? [];
  const translates = target === 'DNAT' || target === 'REDIRECT';
  return {
    protocols: listOf('-p'),
    ports: listOf('--dports?'),
    clients: iptablesClients(text),
    isForOthers: /(?<! !) -i lo | ! --dst-type LOCAL /.test(text),
    jump: translates ? undefined : target,
    translation: translates ? (listOf('--to-destination')?.[0] ?? '') : undefined,
  };
}

function nftRule(line: string): NatRule {
  const text = ` ${withoutComment(line)}`;
  // As in `dnat to tcp dport map { 80 : 10.0.0.2, 443 : 10.0.0.3 }`.
  const [, map] = / dport map \{([^}]*)\}/.exec(text) ?? [];
  const mappedPorts = map?.split(',').map((element) => element.replace(/:.*/, '').trim());
  const [, protocol] = / (tcp|udp|sctp) dport /.exec(text) ?? [];
  const [, to = ''] = / dnat (?:ip )?to (\S+)/.exec(text) ?? [];
  return {
    protocols: protocol === undefined ? nftValues(text, '(?:l4proto|ip protocol)') : [protocol],
    ports: nftValues(text, 'dport') ?? mappedPorts ?? null,
    clients: nftClients(text),
    isForOthers: / (iif(name)? "lo"|fib daddr type != local|ip6|nfproto ipv6) /.test(text),
    jump: / (?:jump|goto) (\S+)$/.exec(text)?.[1],
    translation: /(?<! status) (dnat|redirect|xt target "?(DNAT|REDIRECT)"?)( |$)/.test(text)
      ? to
      : undefined,
  };
}

function withoutComment(rule: string): string {
  return rule.replace(/ (?:--comment|comment|prefix) (?:"(?:[^"\\]|\\.)*"|(?!-)\S+)/g, '');
}

function isForHost({ isForOthers, clients: { destinations } }: NatRule, addresses: readonly Ip[]): boolean {
  return !isForOthers && (destinations === null || includesAny(destinations, addresses));
}

/** Those of the arriving ports that the rule matches. */
function matchedPorts({ protocols, ports }: NatRule, arriving: readonly PortRange[]): readonly PortRange[] {
  const ranges = arriving.filter(({ protocol }) => protocols?.includes(protocol) ?? true);
  if (ports === null) return ranges;
  return ranges.flatMap((range) =>
    ports.flatMap((text) => {
      const [first = 0, last = first] = text.split(/[:-]/).map(Number);
      if (!rangesOverlap(range, { ...range, first, last })) return [];
      return { ...range, first: Math.max(first, range.first), last: Math.min(last, range.last) };
    }),
  );
}

function destinationOf(translation: string, { first }: PortRange): NatPort['to'] {
  const [, address = '', port = first] = /^([\d.]+)(?::(\d+)|$)/.exec(translation) ?? [];
  const ip = parseIp(address);
  return ip === undefined ? null : { ip, port: Number(port) };
}

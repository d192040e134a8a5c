/**
 * Works out what a host's firewall rules do to one packet, from the output of iptables-save and nft. Pure. A rule that
 * cannot be interpreted may match or not, and then the answer is `unsure`: a packet is called dropped only if that is
 * certain.
 */
import { cidrContains, hostCidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';
import type { ChainTable } from './iptables-save.ts';
import { isOfIptables, type NftChain } from './nft-chains.ts';

/**
 * What the firewall rules of a host do to a packet. `unsure`: a rule that cannot be interpreted may drop it. `unknown`:
 * the rules could not be read.
 */
export interface Ruling {
  readonly verdict: 'pass' | 'drop' | 'unsure' | 'unknown';
  /** The rule that drops the packet, or may drop it. */
  readonly rule: string | null;
}

export type Hook = 'prerouting' | 'input' | 'forward' | 'output';

export interface Packet {
  readonly src: Ip;
  readonly dst: Ip;
  readonly in: string | null;
  readonly out: string | null;
  readonly protocol: 'icmp' | 'icmpv6' | 'udp';
  /** The destination port; null if the protocol is not UDP. */
  readonly port: number | null;
  readonly state: 'new' | 'established';
}

export interface Ruleset {
  /** The tables of iptables-legacy and of iptables-nft. A packet passes both. */
  readonly iptables: readonly ReadonlyMap<string, ChainTable>[];
  readonly nftables: readonly NftChain[];
}

type Match = 'yes' | 'no' | 'maybe';
type Action =
  | { readonly kind: 'accept' | 'drop' | 'return' | 'continue' }
  | { readonly kind: 'jump' | 'goto'; readonly chain: string };
interface Rule {
  readonly text: string;
  readonly matches: (packet: Packet) => Match;
  readonly action: Action;
}
interface Chain {
  readonly rules: readonly Rule[];
  /** The chain's policy; null for a chain without a hook, which others jump to. */
  readonly policy: { readonly drops: boolean; readonly text: string } | null;
}

/** The result of following a packet through the chains of one hook. */
interface Walk {
  end: 'none' | 'accept' | 'drop';
  /** The rule or policy that dropped the packet. */
  rule: string | null;
  /** A rule that may have dropped the packet. */
  possibleDrop: string | null;
  /** Whether a rule may have accepted the packet before a later one dropped it. */
  possiblyAccepted: boolean;
}

const DEPTH_MAX = 16;
const TABLES: Readonly<Record<Hook, readonly string[]>> = {
  prerouting: ['raw', 'mangle'],
  input: ['mangle', 'filter', 'security'],
  forward: ['mangle', 'filter', 'security'],
  output: ['raw', 'mangle', 'filter', 'security'],
};

export function ruling(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): Ruling {
  const walks = hooks.flatMap((hook) => [
    ...iptablesWalks(ruleset, hook, packet),
    ...nftWalks(ruleset, hook, packet),
  ]);
  const dropped = walks.find(({ end, possiblyAccepted }) => end === 'drop' && !possiblyAccepted);
  if (dropped !== undefined) return { verdict: 'drop', rule: dropped.rule };
  const doubtful = walks.find(({ end, possibleDrop }) => end === 'drop' || possibleDrop !== null);
  if (doubtful !== undefined)
    return { verdict: 'unsure', rule: doubtful.end === 'drop' ? doubtful.rule : doubtful.possibleDrop };
  return { verdict: 'pass', rule: null };
}

function iptablesWalks({ iptables }: Ruleset, hook: Hook, packet: Packet): readonly Walk[] {
  const tables = iptables.flatMap((kind) => TABLES[hook].map((name) => ({ name, table: kind.get(name) })));
  return tables.flatMap(({ name, table }) => {
    const chains = new Map(
      [...(table ?? [])].map(([chain, { policy, rules }]) => [
        chain,
        {
          rules: rules.map(iptablesRule),
          policy: policy === '-' ? null : { drops: policy === 'DROP', text: `-P ${chain} ${policy}` },
        },
      ]),
    );
    const walk = walkFrom(chains, hook.toUpperCase(), packet);
    return walk === null ? [] : [labelled(walk, `iptables -t ${name} `)];
  });
}

/**
 * Follows the packet through the chains of nftables. Our own tables are left out: they drop only packets that come from no
 * member, and the agent keeps them in order.
 */
function nftWalks({ nftables }: Ruleset, hook: Hook, packet: Packet): readonly Walk[] {
  const families = packet.protocol === 'icmpv6' ? ['ip6', 'inet'] : ['ip', 'inet'];
  const bases = nftables.filter(
    (chain) =>
      chain.hook === hook &&
      families.includes(chain.family) &&
      !/^tsflannel(-|$)/.test(chain.table) &&
      !isOfIptables(chain),
  );
  return bases.flatMap((base) => {
    const chains = new Map(
      nftables
        .filter(({ family, table }) => family === base.family && table === base.table)
        .map(({ name, rules, policy, hook: at }) => [
          name,
          {
            rules: rules.map(nftRule),
            policy: at === null ? null : { drops: policy === 'drop', text: `chain ${name} policy ${policy}` },
          },
        ]),
    );
    const walk = walkFrom(chains, base.name, packet);
    return walk === null ? [] : [labelled(walk, `nft ${base.family} ${base.table}: `)];
  });
}

function labelled(walk: Walk, label: string): Walk {
  const named = (text: string | null): string | null => (text === null ? null : label + text);
  return { ...walk, rule: named(walk.rule), possibleDrop: named(walk.possibleDrop) };
}

function walkFrom(chains: ReadonlyMap<string, Chain>, name: string, packet: Packet): Walk | null {
  const base = chains.get(name);
  if (base === undefined) return null;
  const walk: Walk = { end: 'none', rule: null, possibleDrop: null, possiblyAccepted: false };
  step(chains, base, packet, walk, true, 0);
  if (walk.end === 'none' && base.policy?.drops === true) {
    walk.end = 'drop';
    walk.rule = base.policy.text;
  }
  return walk;
}

/** Follows the packet through one chain. `certain` is false if the packet may not get here. */
function step(
  chains: ReadonlyMap<string, Chain>,
  chain: Chain,
  packet: Packet,
  walk: Walk,
  certain: boolean,
  depth: number,
): void {
  for (const each of chain.rules) {
    const match = each.matches(packet);
    if (match === 'no') continue;
    const sure = certain && match === 'yes';
    const { action } = each;
    switch (action.kind) {
      case 'continue':
        break;
      case 'return':
        if (match === 'yes') return;
        // The packet may have returned here, so nothing that follows in this chain is certain.
        certain = false;
        break;
      case 'accept':
        if (sure) walk.end = 'accept';
        else walk.possiblyAccepted = true;
        if (match === 'yes') return;
        break;
      case 'drop':
        if (sure) {
          walk.end = 'drop';
          walk.rule = each.text;
        } else walk.possibleDrop ??= each.text;
        if (match === 'yes') return;
        break;
      case 'jump':
      case 'goto': {
        const target = chains.get(action.chain);
        if (target === undefined || depth === DEPTH_MAX) walk.possibleDrop ??= each.text;
        else step(chains, target, packet, walk, sure, depth + 1);
        if (walk.end !== 'none') return;
        if (action.kind === 'goto' && match === 'yes') return;
      }
    }
  }
}

function iptablesRule(text: string): Rule {
  const words = text.match(/"(?:[^"\\]|\\.)*"|\S+/g) ?? [];
  const tests: ((packet: Packet) => Match)[] = [];
  let action: Action = { kind: 'continue' };
  let not = false;
  for (let at = 2; at < words.length; at++) {
    const word = words[at] ?? '';
    const value = words[at + 1] ?? '';
    if (word === '!') {
      not = true;
      continue;
    }
    if (word === '-j' || word === '-g') {
      action = iptablesAction(word, value);
      break;
    }
    const test = IPTABLES_TESTS[word];
    if (word === '-m') {
      // A match module is recognised by its options, which follow.
    } else if (test === undefined) tests.push(() => 'maybe');
    else {
      const negated = not;
      tests.push((packet) => flip(test(value, packet), negated));
    }
    at +=
      word === '--tcp-flags' || word === '--match-set'
        ? 2
        : test === undefined && value.startsWith('-')
          ? 0
          : 1;
    not = false;
  }
  return { text, matches: all(tests), action };
}

/** The options that can be tested on our packet. Any other option may match or not. */
const IPTABLES_TESTS: Readonly<Record<string, (value: string, packet: Packet) => Match>> = {
  '-s': (value, { src }) => within(value, src),
  '-d': (value, { dst }) => within(value, dst),
  '-i': (value, packet) => named(value, packet.in),
  '-o': (value, packet) => named(value, packet.out),
  '-p': (value, { protocol }) => protocolIs(value, protocol),
  '--ctstate': (value, { state }) => stateIs(value, state),
  '--state': (value, { state }) => stateIs(value, state),
  '--dport': (value, { port }) =>
    port === null ? 'no' : value === String(port) ? 'yes' : /^\d+$/.test(value) ? 'no' : 'maybe',
  '--icmp-type': (value, { state }) =>
    value === (state === 'new' ? '8' : '0') ? 'yes' : value === 'any' ? 'yes' : 'no',
  '--dst-type': (value, packet) => (value === 'LOCAL' && packet.port === null ? 'no' : 'maybe'),
  '--ctorigdst': (value, { src, dst, state }) => within(value, state === 'new' ? dst : src),
  '--comment': () => 'yes',
};

function iptablesAction(word: string, target: string): Action {
  switch (target) {
    case 'ACCEPT':
      return { kind: 'accept' };
    case 'DROP':
    case 'REJECT':
      return { kind: 'drop' };
    case 'RETURN':
      return { kind: 'return' };
    default:
      return EXTENSIONS.test(target)
        ? { kind: 'continue' }
        : { kind: word === '-g' ? 'goto' : 'jump', chain: target };
  }
}

/** Targets after which the packet goes on to the next rule. */
const EXTENSIONS =
  /^(LOG|NFLOG|ULOG|MARK|CONNMARK|TCPMSS|TRACE|CT|NOTRACK|TTL|HL|DSCP|TOS|CLASSIFY|SET|AUDIT|SECMARK|CONNSECMARK|CHECKSUM|TEE|RATEEST|LED)$/;

/** Parses a rule of nft: expressions and statements one after the other. */
function nftRule(text: string): Rule {
  let rest = text.replace(/ comment "[^"]*"/, '').trim();
  const tests: ((packet: Packet) => Match)[] = [];
  let action: Action = { kind: 'continue' };
  while (rest !== '') {
    const verdict = /^(accept|drop|reject|return|continue|jump|goto|queue)\b ?(\S*)/.exec(rest);
    if (verdict !== null) {
      action = nftAction(verdict[1] ?? '', verdict[2] ?? '');
      break;
    }
    const known = NFT_TESTS.map(({ pattern, test }) => ({ found: pattern.exec(rest), test })).find(
      ({ found }) => found !== null,
    );
    if (known?.found == null) {
      // The rest of the rule is not understood, except for the verdict at its end.
      tests.push(() => 'maybe');
      rest = /(?:^| )((?:accept|drop|reject|return|(?:jump|goto) \S+)\b.*)$/.exec(rest)?.[1] ?? '';
      continue;
    }
    const [all = '', not = '', value = ''] = known.found;
    const { test } = known;
    tests.push((packet) => flip(test(value, packet), not.includes('!=')));
    rest = rest.slice(all.length).trim();
  }
  return { text, matches: all(tests), action };
}

const VALUE = String.raw` (!= )?("[^"]*"|\{[^}]*\}|\S+)`;
const NFT_TESTS: readonly {
  readonly pattern: RegExp;
  /** `never`: the expression is about another protocol, so the rule does not match, negated or not. */
  readonly test: (value: string, packet: Packet) => Match | 'never';
}[] = [
  { pattern: /^counter(?: packets \d+ bytes \d+)?()()/, test: () => 'yes' },
  { pattern: /^log(?: (?:prefix "[^"]*"|flags \S+|level \S+|group \d+))*()()/, test: () => 'yes' },
  {
    pattern: new RegExp(`^(?:meta )?iifname${VALUE}`),
    test: (value, packet) => anyOf(value, (one) => named(one.replace('*', '+'), packet.in)),
  },
  {
    pattern: new RegExp(`^(?:meta )?oifname${VALUE}`),
    test: (value, packet) => anyOf(value, (one) => named(one.replace('*', '+'), packet.out)),
  },
  {
    pattern: new RegExp(`^ip6? saddr${VALUE}`),
    test: (value, { src }) => anyOf(value, (one) => within(one, src)),
  },
  {
    pattern: new RegExp(`^ip6? daddr${VALUE}`),
    test: (value, { dst }) => anyOf(value, (one) => within(one, dst)),
  },
  {
    pattern: new RegExp(`^(?:meta l4proto|ip protocol)${VALUE}`),
    test: (value, { protocol }) => anyOf(value, (one) => protocolIs(one, protocol)),
  },
  // Our packet was not addressed to a published port.
  { pattern: /^ct status ()(dnat)/, test: () => 'no' },
  {
    pattern: new RegExp(`^ct state${VALUE}`),
    test: (value, { state }) => stateIs(value.replace(/[{} ]/g, ''), state),
  },
  { pattern: new RegExp(`^tcp \\w+${VALUE}`), test: () => 'never' },
  {
    pattern: new RegExp(`^udp dport${VALUE}`),
    test: (value, { port }) =>
      port === null
        ? 'never'
        : anyOf(value, (one) => (/^\d+$/.test(one) ? (one === String(port) ? 'yes' : 'no') : 'maybe')),
  },
  {
    pattern: new RegExp(`^icmp(?:v6)? type${VALUE}`),
    test: (value, { protocol, state }) =>
      protocol === 'udp'
        ? 'never'
        : anyOf(value, (one) => (one === (state === 'new' ? 'echo-request' : 'echo-reply') ? 'yes' : 'no')),
  },
];

function nftAction(verdict: string, chain: string): Action {
  switch (verdict) {
    case 'accept':
    case 'return':
      return { kind: verdict };
    case 'drop':
    case 'reject':
      return { kind: 'drop' };
    case 'jump':
    case 'goto':
      return { kind: verdict, chain };
    default:
      return { kind: 'continue' };
  }
}

function anyOf(value: string, test: (one: string) => Match): Match {
  const items = value.startsWith('{') ? value.slice(1, -1).split(',') : [value];
  const found = items
    .map((item) => item.trim().replaceAll('"', ''))
    .map((one) => (one.startsWith('@') ? 'maybe' : test(one)));
  return found.includes('yes') ? 'yes' : found.includes('maybe') ? 'maybe' : 'no';
}

function all(tests: readonly ((packet: Packet) => Match)[]): (packet: Packet) => Match {
  return (packet) => {
    const found = tests.map((test) => test(packet));
    return found.includes('no') ? 'no' : found.includes('maybe') ? 'maybe' : 'yes';
  };
}

function flip(match: Match | 'never', negated: boolean): Match {
  if (match === 'never') return 'no';
  if (!negated || match === 'maybe') return match;
  return match === 'yes' ? 'no' : 'yes';
}

function within(value: string, ip: Ip): Match {
  const single = parseIp(value);
  const net = single === undefined ? parseCidr(value) : hostCidr(single);
  if (net === undefined) return 'maybe';
  return cidrContains(net, ip) ? 'yes' : 'no';
}

/** Compares an interface name; a `+` at the end of `value` stands for any rest. */
function named(value: string, iface: string | null): Match {
  if (iface === null) return 'maybe';
  const matches = value.endsWith('+') ? iface.startsWith(value.slice(0, -1)) : value === iface;
  return matches ? 'yes' : 'no';
}

function protocolIs(value: string, protocol: Packet['protocol']): Match {
  if (value === 'all') return 'yes';
  const names: readonly string[] =
    protocol === 'icmpv6' ? ['icmpv6', 'ipv6-icmp', '58'] : [protocol, { icmp: '1', udp: '17' }[protocol]];
  return names.includes(value) ? 'yes' : 'no';
}

function stateIs(value: string, state: Packet['state']): Match {
  return value.toLowerCase().split(',').includes(state) ? 'yes' : 'no';
}

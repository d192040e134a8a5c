/**
 * Works out what a host's firewall rules do to one packet, from the output of iptables-save and nft. Pure. A rule that
 * cannot be interpreted may match or not, and then the verdict is `unsure`: a packet is called dropped only if that is
 * certain.
 */
import type { Evaluation } from '../../../api/why.ts';
import { cidrContains, hostCidr, parseCidr } from '../../../lib/net/cidr.ts';
import { type Ip, ipFamily, parseIp } from '../../../lib/net/ip.ts';
import type { ChainTable } from '../../../linux/firewall/iptables-text.ts';
import { isOfIptables, type NftChain } from '../../../linux/firewall/nft-chains.ts';
import { isBridgeDispatch } from './docker-nftables.ts';

export type Hook = 'prerouting' | 'input' | 'forward' | 'output' | 'postrouting';

export interface Packet {
  readonly src: Ip;
  readonly dst: Ip;
  readonly in: string | null;
  readonly out: string | null;
  readonly protocol: 'icmp' | 'icmpv6' | 'udp' | 'tcp';
  /** The destination port; null for ICMP. */
  readonly port: number | null;
  /** The source port; left out if it is arbitrary. */
  readonly sourcePort?: number;
  readonly state: 'new' | 'established';
  /** The destination before NAT; left out if the packet was not translated. */
  readonly originalDst?: Ip;
  /** The bits that are known to be set in the packet's mark. */
  readonly mark?: number;
}

export interface Ruleset {
  /** The tables of iptables-legacy and of iptables-nft. A packet passes both. */
  readonly iptables: readonly ReadonlyMap<string, ChainTable>[];
  readonly nftables: readonly NftChain[];
  /** Why some rules may be missing; left out if all were read. */
  readonly unreadable?: string;
}

type Match = 'yes' | 'no' | 'maybe';
interface Action {
  /** `unknown`: something outside the listing decides, such as a named map or a program behind a queue. */
  readonly kind: 'accept' | 'drop' | 'return' | 'continue' | 'jump' | 'goto' | 'unknown';
  /** The target of a jump or goto. */
  readonly chain?: string;
}
/** A rule, evaluated for the packet. */
interface Rule {
  readonly match: Match;
  readonly action: Action;
}
/** One table of iptables or nftables. */
interface Table {
  /** The words that name the table in front of a quoted rule. */
  readonly label: string;
  /** The rules of a chain; undefined if the table has no such chain. */
  readonly rules: (chain: string) => readonly string[] | undefined;
  /** Called only for the rules that the packet reaches. Docker has several for each network and container. */
  readonly evaluate: (text: string) => Rule;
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

const NO_EFFECT: Rule = { match: 'no', action: { kind: 'continue' } };
const DEPTH_MAX = 16;
const TABLES: Readonly<Record<Hook, readonly string[]>> = {
  prerouting: ['raw', 'mangle'],
  input: ['mangle', 'filter', 'security'],
  forward: ['mangle', 'filter', 'security'],
  output: ['raw', 'mangle', 'filter', 'security'],
  postrouting: ['mangle'],
};

export function evaluatePacket(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): Evaluation {
  const walks = allWalks(ruleset, hooks, packet);
  const dropped = walks.find(({ end, possiblyAccepted }) => end === 'drop' && !possiblyAccepted);
  if (dropped !== undefined) return { verdict: 'drop', rule: dropped.rule };
  if (ruleset.unreadable !== undefined) return { verdict: 'unknown', rule: null };
  const doubtful = walks.find(({ end, possibleDrop }) => end === 'drop' || possibleDrop !== null);
  if (doubtful !== undefined)
    return { verdict: 'unsure', rule: doubtful.end === 'drop' ? doubtful.rule : doubtful.possibleDrop };
  return { verdict: 'pass', rule: null };
}

/** Where Docker's NAT sends a packet for an address of this host; null if it leaves the packet alone. */
export function dockerTranslation(
  { iptables }: Ruleset,
  packet: Packet,
): Pick<Packet, 'dst' | 'port'> | null {
  const rules = iptables.flatMap((variant) => variant.get('nat')?.get('DOCKER')?.rules ?? []);
  const first = rules.find((text) => iptablesRule(text, packet).match === 'yes') ?? '';
  const [, address = '', port] = / --to-destination \[?([\da-f.:]+)\]?:(\d+)/.exec(first) ?? [];
  const dst = parseIp(address);
  return dst === undefined ? null : { dst, port: Number(port) };
}

/** A rule or policy that drops the packet if the packet gets that far. */
export interface Drop {
  readonly rule: string;
  /** False if an earlier rule that cannot be interpreted may accept the packet. */
  readonly isCertain: boolean;
}

/** The drop that ends each base chain for this packet, if any. Drop rules that only may match, such as blocklists, are left out. */
export function findDrops(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): readonly Drop[] {
  return allWalks(ruleset, hooks, packet).flatMap(({ rule, possiblyAccepted }) =>
    rule === null ? [] : [{ rule, isCertain: !possiblyAccepted }],
  );
}

function allWalks(ruleset: Ruleset, hooks: readonly Hook[], packet: Packet): readonly Walk[] {
  return hooks.flatMap((hook) => [
    ...iptablesWalks(ruleset, hook, packet),
    ...nftWalks(ruleset, hook, packet),
  ]);
}

function iptablesWalks({ iptables }: Ruleset, hook: Hook, packet: Packet): readonly Walk[] {
  const base = hook.toUpperCase();
  return iptables.flatMap((variant) =>
    TABLES[hook].flatMap((name) => {
      const chains = variant.get(name);
      if (!chains?.has(base)) return [];
      const rules = (chain: string) => chains.get(chain)?.rules;
      const evaluate = (text: string): Rule => iptablesRule(text, packet);
      const dropPolicy = chains.get(base)?.policy === 'DROP' ? `-P ${base} DROP` : null;
      return walkFrom({ label: `iptables -t ${name} `, rules, evaluate }, base, dropPolicy);
    }),
  );
}

/**
 * Follows the packet through the chains of nftables. Our own tables are left out: they drop only packets from
 * non-members, and the agent keeps those tables correct.
 */
function nftWalks({ nftables }: Ruleset, hook: Hook, packet: Packet): readonly Walk[] {
  const families = ipFamily(packet.dst) === 6 ? ['ip6', 'inet'] : ['ip', 'inet'];
  const bases = nftables.filter(
    (chain) =>
      chain.hook === hook &&
      families.includes(chain.family) &&
      !/^tsflannel(-|$)/.test(chain.table) &&
      !isOfIptables(chain),
  );
  return bases.map(({ family, table, name, policy }) => {
    const chains = nftables.filter((chain) => chain.family === family && chain.table === table);
    const byName = new Map(chains.map((chain) => [chain.name, chain]));
    const rules = (target: string) => byName.get(target)?.rules;
    const evaluate = (text: string): Rule =>
      isBridgeDispatch(table, text) ? NO_EFFECT : nftRule(text, packet);
    const dropPolicy = policy === 'drop' ? `chain ${name} policy drop` : null;
    return walkFrom({ label: `nft ${family} ${table}: `, rules, evaluate }, name, dropPolicy);
  });
}

/** Follows the packet from a base chain on. `dropPolicy` is the text of that chain's policy, or null if it accepts. */
function walkFrom(table: Table, base: string, dropPolicy: string | null): Walk {
  const walk: Walk = { end: 'none', rule: null, possibleDrop: null, possiblyAccepted: false };
  step(table, table.rules(base) ?? [], walk, true, 0);
  return walk.end === 'none' && dropPolicy !== null
    ? { ...walk, end: 'drop', rule: table.label + dropPolicy }
    : walk;
}

/** Follows the packet through the rules of one chain. `certain` is false if the packet may not get here. */
function step(table: Table, rules: readonly string[], walk: Walk, certain: boolean, depth: number): void {
  for (const text of rules) {
    const { match, action } = table.evaluate(text);
    if (match === 'no') continue;
    const sure = certain && match === 'yes';
    switch (action.kind) {
      case 'continue':
        continue;
      case 'return':
        // The packet may have returned here, so nothing that follows in this chain is certain.
        certain = false;
        break;
      case 'accept':
        if (sure) walk.end = 'accept';
        else walk.possiblyAccepted = true;
        break;
      case 'drop':
        if (sure) [walk.end, walk.rule] = ['drop', table.label + text];
        else walk.possibleDrop ??= table.label + text;
        break;
      case 'unknown':
        noteUnknownVerdict(walk, table.label + text);
        continue;
      case 'jump':
      case 'goto': {
        const target = depth === DEPTH_MAX ? undefined : table.rules(action.chain ?? '');
        if (target === undefined) noteUnknownVerdict(walk, table.label + text);
        else step(table, target, walk, sure, depth + 1);
      }
    }
    // Only after a jump does a packet that matched come back to this chain.
    if (walk.end !== 'none' || (match === 'yes' && action.kind !== 'jump')) return;
  }
}

function noteUnknownVerdict(walk: Walk, rule: string): void {
  walk.possibleDrop ??= rule;
  walk.possiblyAccepted = true;
}

/** Evaluates a line of iptables-save. */
function iptablesRule(text: string, packet: Packet): Rule {
  const words = text.match(/"(?:[^"\\]|\\.)*"|\S+/g) ?? [];
  const matches: Match[] = [];
  for (let at = 2; at < words.length; at++) {
    const negated = words[at] === '!';
    if (negated) at++;
    const [option = '', value = ''] = words.slice(at, at + 2);
    if (option === '-j' || option === '-g')
      return { match: all(matches), action: iptablesAction(option, value) };
    const test = IPTABLES_TESTS[option];
    matches.push(test === undefined ? 'maybe' : flip(test(value, packet), negated));
    // Skips the option's values. An unknown option is taken to have one, unless another option follows.
    if (option === '--tcp-flags' || option === '--match-set') at += 2;
    else if (test !== undefined || !value.startsWith('-')) at += 1;
  }
  return { match: all(matches), action: { kind: 'continue' } };
}

/** The options that can be tested on our packet. Any other option may match or not. */
const IPTABLES_TESTS: Readonly<Record<string, (value: string, packet: Packet) => Match>> = {
  // `-m MODULE` tests nothing by itself: the module's options, which follow, decide.
  '-m': () => 'yes',
  '-s': (value, { src }) => within(value, src),
  '-d': (value, { dst }) => within(value, dst),
  '-i': (value, packet) => named(value, packet.in),
  '-o': (value, packet) => named(value, packet.out),
  '-p': (value, { protocol }) => protocolIs(value, protocol),
  '--ctstate': (value, { state, originalDst }) =>
    originalDst && value.split(',').includes('DNAT') ? 'yes' : stateIs(value, state),
  '--state': (value, { state }) => stateIs(value, state),
  '--dport': (value, { port }) => inPortList(value, port),
  '--dports': (value, { port }) => inPortList(value, port),
  '--sport': (value, { sourcePort }) => inPortList(value, sourcePort),
  '--sports': (value, { sourcePort }) => inPortList(value, sourcePort),
  '--icmp-type': (value, { state }) => yesIf(value === 'any' || value === (state === 'new' ? '8' : '0')),
  '--dst-type': (value, { out }) => addressTypeIs(value, out),
  '--ctorigdst': (value, { src, dst, originalDst = dst, state }) =>
    within(value, state === 'new' ? originalDst : src),
  '--mark': (value, packet) => hasMark(value.split('/'), packet),
  '--comment': () => 'yes',
};

function iptablesAction(option: '-j' | '-g', target: string): Action {
  if (/^(ACCEPT|DROP|REJECT|RETURN)$/.test(target)) return actionOf(target.toLowerCase());
  return EXTENSIONS.test(target)
    ? { kind: 'continue' }
    : { kind: option === '-g' ? 'goto' : 'jump', chain: target };
}

/** Targets after which the packet continues to the next rule. */
const EXTENSIONS =
  /^(LOG|NFLOG|ULOG|MARK|CONNMARK|TCPMSS|TRACE|CT|NOTRACK|TTL|HL|DSCP|TOS|CLASSIFY|SET|AUDIT|SECMARK|CONNSECMARK|CHECKSUM|TEE|RATEEST|LED)$/;

/** Evaluates a rule of nft. An inline verdict map is read as one rule for each of its entries. */
function nftRule(text: string, packet: Packet): Rule {
  const rule = text.replace(/ (?:comment|prefix) "[^"]*"/g, '');
  const [, lookup, entries] = /^(.*) vmap \{ ([^{}]*) \}$/.exec(rule) ?? [];
  if (entries === undefined) return nftStatements(rule, packet);
  const candidates = entries
    .split(', ')
    .map((entry) => nftStatements(`${lookup} ${entry.replace(' : ', ' ')}`, packet))
    .filter(({ match }) => match !== 'no');
  const [first = NO_EFFECT] = candidates;
  const isUnanimous = candidates.every(
    ({ action }) => action.kind === first.action.kind && action.chain === first.action.chain,
  );
  return isUnanimous ? first : { match: 'maybe', action: { kind: 'unknown' } };
}

/** Evaluates expressions and statements one after the other. */
function nftStatements(text: string, packet: Packet): Rule {
  let rest = text;
  const matches: Match[] = [];
  while (rest !== '') {
    const [, verdict, chain] =
      /^(accept|drop|reject|return|continue|jump|goto|queue|synproxy|vmap)\b ?(\S*)/.exec(rest) ?? [];
    if (verdict !== undefined) return { match: all(matches), action: actionOf(verdict, chain) };
    const known = NFT_TESTS.find(({ pattern }) => pattern.test(rest));
    if (known === undefined) {
      // The rest of the rule is not understood, except for the verdict at its end.
      matches.push('maybe');
      rest =
        /(?:^| )((?:accept|drop|reject|return|queue|synproxy|vmap|(?:jump|goto) \S+)\b.*)$/.exec(rest)?.[1] ??
        '';
      continue;
    }
    const [expression = '', not = '', value = ''] = known.pattern.exec(rest) ?? [];
    matches.push(flip(known.test(value, packet), not.includes('!=')));
    rest = rest.slice(expression.length).trim();
  }
  return { match: all(matches), action: { kind: 'continue' } };
}

/** What an expression is compared with. Concatenations, masks and other operators do not match this. */
const VALUE = String.raw` (!= )?(?!v?map |set )("[^"]*"|\{[^}]*\}|[\w@:]\S*)`;
interface NftTest {
  readonly pattern: RegExp;
  /** `never`: the expression is about another protocol, so the rule does not match, negated or not. */
  readonly test: (value: string, packet: Packet) => Match | 'never';
}
const NFT_TESTS: readonly NftTest[] = [
  { pattern: /^counter(?: packets \d+ bytes \d+)?()()/, test: () => 'yes' },
  { pattern: /^log(?: (?:flags \S+|level \S+|group \d+))*()()/, test: () => 'yes' },
  {
    pattern: new RegExp(`^(?:meta )?iif(?:name)?${VALUE}`),
    test: (value, packet) => anyOf(value, (one) => named(one.replace('*', '+'), packet.in)),
  },
  {
    pattern: new RegExp(`^(?:meta )?oif(?:name)?${VALUE}`),
    test: (value, packet) => anyOf(value, (one) => named(one.replace('*', '+'), packet.out)),
  },
  {
    pattern: new RegExp(`^ip6? saddr${VALUE}`),
    test: (value, { src }) => nftAddressIs(value, src),
  },
  {
    pattern: new RegExp(`^ip6? daddr${VALUE}`),
    test: (value, { dst }) => nftAddressIs(value, dst),
  },
  {
    pattern: new RegExp(`^(?:meta l4proto|ip protocol|ip6 nexthdr)${VALUE}`),
    test: (value, { protocol }) => anyOf(value, (one) => protocolIs(one, protocol)),
  },
  {
    pattern: new RegExp(`^meta nfproto${VALUE}`),
    test: (value, { dst }) => anyOf(value, (one) => yesIf(one === `ipv${ipFamily(dst)}`)),
  },
  {
    pattern: /^meta mark & ()(0x[\da-f]+ == 0x[\da-f]+)/,
    test: (value, packet) => hasMark(value.split(' == '), packet),
  },
  // Our packet was not addressed to a published port.
  { pattern: /^ct status ()(dnat)/, test: () => 'no' },
  {
    pattern: new RegExp(`^ct state${VALUE}`),
    test: (value, { state }) => anyOf(value, (one) => stateIs(one, state)),
  },
  ...['tcp', 'udp'].flatMap((name): NftTest[] => {
    const field = (pattern: string, test: (value: string, packet: Packet) => Match): NftTest => ({
      pattern: new RegExp(`^${name} ${pattern}${VALUE}`),
      test: (value, packet) => (packet.protocol === name ? test(value, packet) : 'never'),
    });
    return [
      field('dport', (value, { port }) => anyOf(value, (one) => inPortList(one, port))),
      field('sport', (value, { sourcePort }) => anyOf(value, (one) => inPortList(one, sourcePort))),
      {
        pattern: new RegExp(`^${name} \\w+(?:${VALUE})?`),
        test: (_, { protocol }) => (protocol === name ? 'maybe' : 'never'),
      },
    ];
  }),
  {
    pattern: new RegExp(`^icmp(?:v6)? type${VALUE}`),
    test: (value, { port, state }) =>
      port !== null
        ? 'never'
        : anyOf(value, (one) => yesIf(one === (state === 'new' ? 'echo-request' : 'echo-reply'))),
  },
];

/** Tests the mark against a value and a mask, in either order. Only a test for bits that are known to be set is certain. */
function hasMark([value, mask]: readonly string[], { mark }: Packet): Match {
  return Number(value) === mark && Number(mask) === mark ? 'yes' : 'maybe';
}

/** The action of a verdict, which is given in nft's spelling. */
function actionOf(verdict: string, chain = ''): Action {
  if (verdict === 'jump' || verdict === 'goto') return { kind: verdict, chain };
  if (verdict === 'accept' || verdict === 'return' || verdict === 'continue') return { kind: verdict };
  return { kind: verdict === 'drop' || verdict === 'reject' ? 'drop' : 'unknown' };
}

/** Tests a value of nft, which may be a set. The content of a named set is not known. */
function anyOf(value: string, test: (one: string) => Match): Match {
  const items = value.startsWith('{') ? value.slice(1, -1).split(',') : [value];
  const found = items
    .map((item) => item.trim().replaceAll('"', ''))
    .map((one) => (one.startsWith('@') ? 'maybe' : test(one)));
  return found.includes('yes') ? 'yes' : found.includes('maybe') ? 'maybe' : 'no';
}

/** Tests an address against a value of nft. A rule about the other address family never matches. */
function nftAddressIs(value: string, ip: Ip): Match | 'never' {
  const isOtherFamily = !value.startsWith('@') && value.includes(':') !== (ipFamily(ip) === 6);
  return isOtherFamily ? 'never' : anyOf(value, (one) => within(one, ip));
}

function all(matches: readonly Match[]): Match {
  return matches.includes('no') ? 'no' : matches.includes('maybe') ? 'maybe' : 'yes';
}

function yesIf(condition: boolean): Match {
  return condition ? 'yes' : 'no';
}

function flip(match: Match | 'never', negated: boolean): Match {
  if (match === 'never') return 'no';
  if (!negated || match === 'maybe') return match;
  return yesIf(match === 'no');
}

function within(value: string, ip: Ip): Match {
  const single = parseIp(value);
  const net = single === undefined ? parseCidr(value) : hostCidr(single);
  return net === undefined ? 'maybe' : yesIf(cidrContains(net, ip));
}

/** Compares an interface name; a `+` at the end of `value` stands for any rest. */
function named(value: string, iface: string | null): Match {
  if (iface === null) return 'maybe';
  return yesIf(value.endsWith('+') ? iface.startsWith(value.slice(0, -1)) : value === iface);
}

/** Our packets are unicast, and are for this host unless they leave it. */
function addressTypeIs(value: string, out: string | null): Match {
  if (value === 'BROADCAST' || value === 'MULTICAST') return 'no';
  return value === 'LOCAL' ? yesIf(out === null || out === 'lo') : 'maybe';
}

function protocolIs(value: string, protocol: Packet['protocol']): Match {
  if (value === 'all') return 'yes';
  const names: readonly string[] =
    protocol === 'icmpv6'
      ? ['icmpv6', 'ipv6-icmp', '58']
      : [protocol, { icmp: '1', tcp: '6', udp: '17' }[protocol]];
  return yesIf(names.includes(value));
}

/** Tests a port against a list of ports and ranges, such as `80,8000:8080` or `8000-8080`. */
function inPortList(value: string, port: number | null | undefined): Match {
  if (port === null) return 'no';
  if (port === undefined || !/^[\d,:-]+$/.test(value)) return 'maybe';
  const ranges = value.split(',').map((range) => range.split(/[:-]/).map(Number));
  return yesIf(ranges.some(([first = 0, last = first]) => first <= port && port <= last));
}

function stateIs(value: string, state: Packet['state']): Match {
  return yesIf(value.toLowerCase().split(',').includes(state));
}

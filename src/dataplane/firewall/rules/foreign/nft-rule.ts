/** Parses a rule in the output of `nft list`. Each part that is not understood becomes an unknown condition. Pure. */
import {
  type Action,
  type Condition,
  dnatTo,
  type Field,
  type ForeignRule,
  targetAction,
  UNKNOWN,
} from './foreign-rule.ts';

/** The field that each key tests. */
const FIELDS: readonly (readonly [key: RegExp, field: Field])[] = [
  [/^(meta nfproto|meta protocol|ether type)$/, 'family'],
  [/^(meta l4proto|ip protocol|ip6 nexthdr)$/, 'protocol'],
  [/^(meta )?iif(name)?$/, 'in'],
  [/^(meta )?oif(name)?$/, 'out'],
  [/^ip6? saddr$/, 'src'],
  [/^ip6? daddr$/, 'dst'],
  [/^ct original ip6? daddr$/, 'originalDst'],
  [/^fib saddr type$/, 'srcType'],
  [/^fib daddr type$/, 'dstType'],
  [/^\w+ sport$/, 'sourcePort'],
  [/^\w+ dport$/, 'port'],
  [/^icmp(v6)? type$/, 'icmpType'],
  [/^ct (state|status)$/, 'state'],
  [/^meta mark$/, 'mark'],
  [/^ct mark$/, 'connectionMark'],
  [/^(ether saddr|iifgroup|meta ibrname)$/, 'sender'],
];

const ETHER_TYPES: Readonly<Record<string, string>> = { ip: 'ipv4', ip6: 'ipv6' };
const PROTOCOLS = ['tcp', 'udp', 'udplite', 'sctp', 'dccp', 'esp', 'ah', 'igmp', 'icmp', 'icmpv6'];
/** A word of a rule. A string and a list in braces each count as one. */
const WORD = String.raw`(?:"[^"]*"|\{[^}]*\}|\S+)`;
/** Words that give the next key another meaning, as in `ct reply ip saddr`. */
const QUALIFIER = String.raw`(?:ct original|ct reply|ipsec \w+(?: spnum \d+)?|vxlan|geneve|gre|gretap)`;
const HEADER_KEY = String.raw`(?:${QUALIFIER} )?(?:meta|ct|ether|ip6?|th|xt|${PROTOCOLS.join('|')}) \S+`;
const KEY = String.raw`(?:${HEADER_KEY}|fib \w+(?: \. \w+)* \w+|[io]if\w*)`;
const KEYS = String.raw`${KEY}(?: \. ${KEY})*`;
const OPERAND = `${WORD}(?: [.&|^/] ${WORD})*`;
const COMPARISON = `(?<keys>${KEYS})(?: & (?<mask>${OPERAND}))?(?: (?<operator>[!=<>|^]+))? (?<operand>${OPERAND})`;
/** A key whose value is hashed, looked up or replaced, and not compared. */
const COMPUTATION = `${KEYS} (?:mod|map|set) `;
const EXPRESSION = new RegExp(`${COMPUTATION}|${COMPARISON}|${WORD}`, 'g');
const WORDS = new RegExp(WORD, 'g');
const EACH_KEY = new RegExp(KEY, 'g');

/** Statements that neither test a packet nor decide its fate. */
const NEUTRAL: readonly RegExp[] = [
  / (comment|prefix) "[^"]*"/g,
  /(?<!jump|goto) counter( packets \d+ bytes \d+| name "[^"]*")?(?![^ ,])/g,
  /(?<!jump|goto) log( (level|group|snaplen|queue-threshold|flags( tcp| ip)?) \S+)*(?!\S)/g,
  / (meta|ct) mark set ((meta|ct) mark|0x\w+)( [&|^] \w+)*/g,
];
const ACTION =
  /^(accept|drop|reject|return|continue|jump|goto|queue|synproxy|dnat|redirect|snat|masquerade)$/;
/** The words after which `dnat`, `snat` and `redirect` are values, and not actions. */
const BEFORE_VALUE = /^(status|type|[!=&|/.]+)$/;

/** Returns one rule, or one for each entry of an inline verdict map or set of concatenations. */
export function parseNftRule(text: string): readonly ForeignRule[] {
  const essence = NEUTRAL.reduce((rule, statement) => rule.replace(statement, ''), ` ${text}`);
  const { tests, verdict } = splitAtVerdict(essence);
  const [, entries] = /^vmap \{ ([^{}]*) \}$/.exec(verdict) ?? [];
  const branches =
    entries === undefined
      ? [{ tests: `${tests} ${impliedTests(verdict)}`, verdict }]
      : mapBranches(tests, entries);
  return branches.flatMap((branch) => {
    const action = parseAction(branch.verdict);
    return alternatives(branch.tests).map((each) => ({ conditions: parseConditions(each), action, text }));
  });
}

interface Branch {
  readonly tests: string;
  readonly verdict: string;
}

/** A branch for each entry of a verdict map. The entry `*` matches what no other entry does. */
function mapBranches(tests: string, entries: string): readonly Branch[] {
  const pairs = entries.split(', ').map((entry) => entry.split(' : '));
  const values = pairs.map(([value]) => value).filter((value) => value !== '*');
  return pairs.map(([value, verdict = '']) => ({
    tests: value === '*' ? `${tests} != { ${values.join(', ')} }` : `${tests} { ${value} }`,
    verdict,
  }));
}

/** Rewrites `a . b { 1 . 2, 3 . 4 }` as `a 1 b 2` and `a 3 b 4`. */
function alternatives(tests: string): readonly string[] {
  if (!tests.includes(' . ')) return [tests];
  for (const { 0: expression, groups = {} } of tests.matchAll(EXPRESSION)) {
    const keys = groups['keys']?.match(EACH_KEY) ?? [];
    const [, tuples] = /^\{ (.*) \}$/.exec(groups['operand'] ?? '') ?? [];
    if (keys.length < 2 || tuples === undefined || groups['operator'] || groups['mask']) continue;
    return tuples.split(', ').map((tuple) => {
      const comparisons = tuple.split(' . ').map((value, at) => `${keys[at]} ${value}`);
      return tests.replace(expression, () => comparisons.join(' '));
    });
  }
  return [tests];
}

function splitAtVerdict(rule: string): Branch {
  const words = rule.match(WORDS) ?? [];
  const start = words.findIndex((word, at) => {
    if (word === 'xt') return words[at + 1] === 'target';
    return word === 'vmap' || (ACTION.test(word) && !BEFORE_VALUE.test(words[at - 1] ?? ''));
  });
  const verdict = start === -1 ? [] : words.splice(start);
  return { tests: words.join(' '), verdict: verdict.join(' ') };
}

/** What a verdict itself requires of a packet, as text to append to the rule's tests. */
function impliedTests(verdict: string): string {
  const [, namedMap] = /^vmap (@\S+)/.exec(verdict) ?? [];
  if (namedMap !== undefined) return namedMap;
  // Source NAT by a map applies only to the keys of that map.
  if (/^snat .* map /.test(verdict)) return 'unknown';
  // In an inet table, nft does not print the test of the family or protocol that these verdicts need.
  if (/^([ds]nat ip6|reject with icmpv6) /.test(verdict)) return 'meta nfproto ipv6';
  if (/^(snat ip|reject with icmp) /.test(verdict)) return 'meta nfproto ipv4';
  if (verdict === 'reject with tcp reset') return 'meta l4proto tcp';
  // As in `dnat to tcp dport map { 80 : 10.0.0.2, 443 : 10.0.0.3 }`.
  const [, key, entries] = /(\w+ dport) map \{ ([^}]*) \}/.exec(verdict) ?? [];
  return entries === undefined ? '' : `${key} { ${entries.replace(/ : [^,]*/g, '')} }`;
}

function parseAction(verdict: string): Action {
  const [kind, chain = '', target = ''] = verdict.split(' ');
  if (kind === '') return { kind: 'continue' };
  if (kind === 'jump' || kind === 'goto') return { kind, chain };
  if (kind === 'accept' || kind === 'return' || kind === 'continue') return { kind };
  if (kind === 'dnat' || kind === 'redirect') return dnatTo(/ to (\S+)/.exec(verdict)?.[1] ?? '');
  if (kind === 'masquerade' || kind === 'snat') return { kind: 'snat', isMasquerade: kind !== 'snat' };
  if (kind === 'xt') return targetAction(target.replaceAll('"', ''));
  return { kind: kind === 'drop' || kind === 'reject' ? 'drop' : 'unknown' };
}

function parseConditions(tests: string): readonly Condition[] {
  return [...tests.matchAll(EXPRESSION)].flatMap(({ 0: expression, groups = {} }): readonly Condition[] => {
    const { keys, mask, operator = '', operand = '' } = groups;
    if (keys === undefined) return [UNKNOWN];
    if (/^xt match "?(set|iprange|physdev|mac)\b/.test(expression)) return [{ ...UNKNOWN, field: 'sender' }];
    const parts = keys.match(EACH_KEY) ?? [];
    const headers = parts.flatMap(headerConditions);
    if (parts.length > 1) return [...headers, ...parts.map((key) => ({ ...UNKNOWN, field: fieldOf(key) }))];
    const values = parseValues(keys, mask, operator, operand);
    return [...headers, { field: fieldOf(keys), values, isNegated: operator.startsWith('!') }];
  });
}

function fieldOf(key: string): Field {
  return FIELDS.find(([pattern]) => pattern.test(key))?.[1] ?? 'unknown';
}

/**
 * The conditions that a key implies: `ip6 saddr` or `tcp dport` requires its header, even where the
 * comparison is negated.
 */
function headerConditions(key: string): readonly Condition[] {
  const [header = ''] = key.replace(/^ct original /, '').split(' ');
  if (header === 'ip') return [{ field: 'family', values: ['ipv4'], isNegated: false }];
  if (header === 'ip6') return [{ field: 'family', values: ['ipv6'], isNegated: false }];
  return PROTOCOLS.includes(header) ? [{ field: 'protocol', values: [header], isNegated: false }] : [];
}

function parseValues(
  key: string,
  mask: string | undefined,
  operator: string,
  operand: string,
): Condition['values'] {
  if (/ [sd]port$/.test(key) && /^[<>]=?$/.test(operator) && mask === undefined) {
    const gap = operator.endsWith('=') ? 0 : 1;
    return [operator.startsWith('<') ? `0-${Number(operand) - gap}` : `${Number(operand) + gap}-65535`];
  }
  const isPlain = /^(|==|!=|!)$/.test(operator) && !/^@| [.&|^/] /.test(operand);
  if (!isPlain) return null;
  if (mask !== undefined) return key.endsWith(' mark') ? [`${operand}/${mask}`] : null;
  // Treat the two forms below as unknown: they compare the whole bitmask, instead of testing for any one flag.
  const isSet = operand.startsWith('{');
  if (key === 'ct status' && (isSet || operator.endsWith('='))) return null;
  if (key === 'ct state' && !isSet && operator.endsWith('=') && operand.includes(',')) return null;
  const values = operand.replace(/^\{ | \}$|"/g, '').split(/, ?/);
  return fieldOf(key) === 'family' ? values.map((value) => ETHER_TYPES[value] ?? value) : values;
}

/**
 * Spells a rule of `nft list` as iptables-save would. That is exact for interfaces, prefixes, single ports and
 * connection states, which covers Docker's rules and the jumps to tsflannel's chains. Any other condition becomes a
 * made-up match, `-m nft`, that holds nft's text. Such a rule cannot be written back. Pure.
 */
import { asPrefix } from './iptables-text.ts';

/** The target for a verdict that cannot be translated. No chain has this name, so the verdict counts as unknown. */
export const UNKNOWN_TARGET = '-j (nft)';
/** The connection states, in the order in which iptables-save prints them. */
const STATES = ['invalid', 'new', 'related', 'established', 'untracked'];
const ADDRESS = '[\\da-f:][\\da-f.:/]+';

const COUNTS_OR_COMMENT = /(?<= counter) packets \d+ bytes \d+| comment "[^"]*"/g;
/** Matches a counter, unless it also counts packets that a following condition excludes. */
const COUNTER = / counter(?= |$)(?! (?:ip6? [sd]addr|[io]if|(?:tcp|udp) dport))/g;
const VERDICT = / (?:(accept|drop|return|reject)(?: with [\w -]+)?|(jump|goto) ([\w.-]+))$/;
/** The statements after which a packet goes on to the next rule. */
const PASSES_ON = / (log|notrack|set)( |$)/;
const DECIDES = / (vmap|queue|jump|goto|xt target)( |$)/;

interface Match {
  /** Matches nft's spelling. It has the groups `not` and `value`, and may have `protocol`. */
  readonly pattern: RegExp;
  readonly spell: (not: string, value: string, protocol: string) => string;
}

/** The conditions that can be translated, in the order in which iptables-save prints them. */
const MATCHES: readonly Match[] = [
  match('ip6? saddr', ADDRESS, (not, address) => `${not}-s ${asPrefix(address)}`),
  match('ip6? daddr', ADDRESS, (not, address) => `${not}-d ${asPrefix(address)}`),
  match('iif(?:name)?', '"[\\w.-]+\\*?"', (not, name) => `${not}-i ${asInterface(name)}`),
  match('oif(?:name)?', '"[\\w.-]+\\*?"', (not, name) => `${not}-o ${asInterface(name)}`),
  match(
    '(?<protocol>tcp|udp) dport',
    '\\d+',
    (not, port, protocol) => `-p ${protocol} -m ${protocol} ${not}--dport ${port}`,
  ),
  match(
    'ct state',
    `(?:,?(?:${STATES.join('|')}))+`,
    (not, states) => `-m conntrack ${not}--ctstate ${asStates(states)}`,
  ),
];

function match(key: string, value: string, spell: Match['spell']): Match {
  return { pattern: new RegExp(`^ ${key} (?<not>!= )?(?<value>${value})(?= [a-z]|$)`), spell };
}

export function asIptablesRule(chain: string, nftRule: string): string {
  const statements = ` ${nftRule}`.replace(/ +/g, ' ').replace(COUNTS_OR_COMMENT, '').replace(COUNTER, '');
  const { options, rest } = takeMatches(statements.replace(VERDICT, ''));
  const unknown = rest === '' ? '' : `-m nft --nft ${JSON.stringify(rest.trim())}`;
  return [`-A ${chain}`, ...options, unknown, targetOf(statements, rest)].filter(Boolean).join(' ');
}

/**
 * Translates conditions up to the first unknown one. It stops there because text that looks like a known condition
 * may be part of the unknown one, as `ip daddr` is in `ct original ip daddr`.
 */
function takeMatches(conditions: string): { readonly options: readonly string[]; readonly rest: string } {
  const taken = new Map<Match, string>();
  let rest = conditions;
  for (;;) {
    const next = MATCHES.find((each) => !taken.has(each) && each.pattern.test(rest));
    if (next === undefined) return { options: MATCHES.flatMap((each) => taken.get(each) ?? []), rest };

    const { not, value = '', protocol = '' } = next.pattern.exec(rest)?.groups ?? {};
    taken.set(next, next.spell(not === undefined ? '' : '! ', value, protocol));
    rest = rest.replace(next.pattern, '');
  }
}

function targetOf(statements: string, untranslated: string): string {
  const words = untranslated.replace(/"[^"]*"/g, '');
  if (DECIDES.test(words)) return UNKNOWN_TARGET;

  const [, verdict, transfer, chain] = VERDICT.exec(statements) ?? [];
  if (verdict !== undefined) return `-j ${verdict.toUpperCase()}`;
  if (transfer !== undefined) return `${transfer === 'jump' ? '-j' : '-g'} ${chain}`;
  return words === '' || PASSES_ON.test(words) ? '' : UNKNOWN_TARGET;
}

function asInterface(quotedName: string): string {
  return quotedName.slice(1, -1).replace('*', '+');
}

function asStates(list: string): string {
  const states = list.split(',').sort((one, other) => STATES.indexOf(one) - STATES.indexOf(other));
  return states.join(',').toUpperCase();
}

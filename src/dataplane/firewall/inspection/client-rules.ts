/**
 * The foreign rules that a client's connection to a local container may meet. The search for admitted clients follows
 * hundreds of samples through lists of thousands of sources, so each rule's sources are parsed once, and indexed. Pure.
 */
import { cached } from '../../../lib/collections/immutable.ts';
import { type Family, ipFamily, ipToBigInt } from '../../../lib/net/ip.ts';
import type { Condition, Field, ForeignRule } from '../rules/foreign/foreign-rule.ts';
import type { BaseChain } from './base-chains.ts';
import { endsInDrop } from './evaluator.ts';
import { matchPacket, type RoutedPacket } from './packet-match.ts';
import { indexRanges, parseRange, type Range } from './source-ranges.ts';

interface SourceTest {
  readonly ranges: readonly Range[];
  readonly isNegated: boolean;
}

export interface ClientRule {
  readonly whole: ForeignRule;
  readonly sources: readonly SourceTest[];
  /** The rule without the conditions that are in `sources`. */
  readonly rest: ForeignRule;
}

export interface ClientRules {
  readonly base: BaseChain;
  /** The base chain, and the chains that it leads to. */
  readonly chains: ReadonlyMap<string, readonly ClientRule[]>;
}

/** Whether a field describes the client, so that the sample packets differ in it. */
export function isClientField(field: Field): field is 'in' | 'src' | 'protocol' | 'port' {
  return field === 'in' || field === 'src' || field === 'protocol' || field === 'port';
}

export function clientRules(base: BaseChain, toContainer: RoutedPacket): ClientRules {
  const family = ipFamily(toContainer.dst);
  const chains = new Map<string, readonly ClientRule[]>();
  const names = new Set([base.name]);

  for (const name of names) {
    const all = base.rulesOf(name);
    if (all === undefined) continue;

    const rules = [...all].filter((rule) => mayDecide(rule, toContainer));
    for (const { action } of rules) if ('chain' in action) names.add(action.chain);
    chains.set(
      name,
      rules.map((rule) => withParsedSources(rule, family)),
    );
  }
  return { base, chains };
}

export function drops({ base, chains }: ClientRules, packet: RoutedPacket): boolean {
  const src = ipToBigInt(packet.src);
  const rulesOf: BaseChain['rulesOf'] = (chain) => {
    const rules = chains.get(chain);
    const near = rules && rulesFor(rules)({ first: src, last: src });
    return near?.filter(({ sources }) => sources.every((test) => passes(test, src))).map(({ rest }) => rest);
  };
  return endsInDrop({ ...base, rulesOf }, packet);
}

/** Whether the rule certainly matches the packet if its negated source conditions are ignored. */
export function namesSample({ sources, rest }: ClientRule, packet: RoutedPacket): boolean {
  const src = ipToBigInt(packet.src);
  const required = rest.conditions.filter(({ field, isNegated }) => field !== 'src' || !isNegated);
  return (
    matchPacket(required, packet) === 'yes' && sources.every((test) => test.isNegated || passes(test, src))
  );
}

/** The source ranges that overlap `whole`, from all rules that the packet could match if its source were ignored. */
export function* namedSources(
  all: readonly ClientRules[],
  packet: RoutedPacket,
  whole: Range,
): Iterable<Range> {
  const overlaps = ({ first, last }: Range): boolean => first <= whole.last && whole.first <= last;
  const mayMeet = ({ conditions }: ForeignRule): boolean => matchPacket(conditions, packet) !== 'no';

  for (const { base, chains } of all) {
    const names = new Set([base.name]);
    for (const name of names) {
      const rules = chains.get(name) ?? [];
      for (const rule of distinctJumps(rules))
        if ('chain' in rule.action && mayMeet(rule)) names.add(rule.action.chain);

      for (const { sources, rest } of rulesFor(rules)(whole)) {
        const named = sources.flatMap(({ ranges }) => ranges.filter(overlaps));
        if (named.length > 0 && mayMeet(rest)) yield* named;
      }
    }
  }
}

/**
 * Indexes a chain's rules by source. The returned function lists them in order for an address range, skipping rules
 * that name only sources outside that range.
 */
const rulesFor = cached((rules: readonly ClientRule[]) => {
  const general: number[] = [];
  const listed: (readonly [Range, number])[] = [];
  for (const [at, { sources }] of rules.entries()) {
    const [test] = sources;
    if (sources.length !== 1 || test === undefined || test.isNegated) general.push(at);
    else for (const range of test.ranges) listed.push([range, at]);
  }

  const overlapping = indexRanges(listed);
  return (range: Range): readonly ClientRule[] =>
    [...general, ...new Set(overlapping(range))].sort((a, b) => a - b).flatMap((at) => rules[at] ?? []);
});

/**
 * The distinct jumps of a chain, ignoring their sources. A list of addresses may repeat one jump for each
 * address.
 */
const distinctJumps = cached((rules: readonly ClientRule[]): readonly ForeignRule[] => {
  const jumps = rules.map(({ rest }) => rest).filter(({ action }) => 'chain' in action);
  return [...new Map(jumps.map((rule) => [JSON.stringify([rule.conditions, rule.action]), rule])).values()];
});

function mayDecide({ conditions, action }: ForeignRule, toContainer: RoutedPacket): boolean {
  const common = conditions.filter(({ field }) => !isClientField(field));
  return action.kind !== 'continue' && matchPacket(common, toContainer) !== 'no';
}

function withParsedSources(whole: ForeignRule, family: Family): ClientRule {
  const sources: SourceTest[] = [];
  const conditions: Condition[] = [];

  for (const condition of whole.conditions) {
    const { field, values, isNegated } = condition;
    const ranges = field === 'src' ? values?.map((value) => parseRange(value, family)) : undefined;
    if (ranges?.every((range) => range !== null)) sources.push({ ranges, isNegated });
    else conditions.push(condition);
  }
  return { whole, sources, rest: { ...whole, conditions } };
}

function passes({ ranges, isNegated }: SourceTest, src: bigint): boolean {
  return ranges.some(({ first, last }) => first <= src && src <= last) !== isNegated;
}

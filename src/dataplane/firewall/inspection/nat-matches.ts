/**
 * Turns source NAT rules into matches for the routing filter. The matches never cover more packets than the rules do.
 * An iptables rule can test each field only once. So where several conditions apply to one field, such as those of a
 * jump and of an earlier return, its range is split until each part wholly meets or wholly fails them. Pure.
 */
import { cidrBase, cidrLast, cidrLength, cidrOf, parseCidr, toCidr } from '../../../lib/net/cidr.ts';
import { type Family, ipToBigInt, parseIp } from '../../../lib/net/ip.ts';
import { type Condition, namesInterface } from '../rules/foreign/foreign-rule.ts';
import type { SourceNat } from '../rules/foreign/source-nat.ts';
import type { FieldTest, NatMatch } from '../rules/iptables/routing-filter.ts';
import { parsePorts } from './packet-match.ts';

/** The most comparisons for one list of rules. Rules beyond that get no match, so their traffic stays closed. */
const STEPS_MAX = 16_384;
/** Matches the interface names that mean the same to iptables and nft, and fit their length limit. */
const INTERFACE = /^(?=.{1,15}$)\w[\w.+-]*(?<!\+)\*?$/;

/** The first and the last of the values that a prefix, range or wildcard stands for. */
type Span = readonly [first: bigint | number | string, last: bigint | number | string];

/** The values of one field. */
interface Domain {
  readonly all: string;
  /** The span of a value; null for a value that cannot be reproduced. */
  readonly spanOf: (value: string) => Span | null;
  readonly divide: (value: string) => readonly string[];
}

interface Search {
  readonly domains: Readonly<Record<keyof NatMatch, Domain>>;
  steps: number;
}

type Reproducible = Condition & { readonly field: keyof NatMatch; readonly values: readonly string[] };

/**
 * The matches for the packets that the rules translate. The matches are applied only to packets between the
 * interfaces `lans`. A rule with a condition that cannot be reproduced gets no match.
 */
export function natMatches(
  rules: readonly SourceNat[],
  family: Family,
  lans: readonly string[],
): readonly NatMatch[] {
  const search: Search = { domains: domainsOf(family, lans), steps: 0 };
  const isReproducible = (condition: Condition): condition is Reproducible => {
    const domains: Partial<Record<Condition['field'], Domain>> = search.domains;
    return condition.values?.every((value) => domains[condition.field]?.spanOf(value)) === true;
  };

  return rules.flatMap(({ conditions, exemptions }) => {
    const required = conditions.filter((condition) => !holdsForNewConnections(condition));
    if (search.steps > STEPS_MAX || !required.every(isReproducible)) return [];

    let matches = narrow(search, [{}], required);
    // Ignore an exemption's unreproducible conditions. That widens the exemption, so the matches can only
    // shrink.
    for (const exemption of exemptions) matches = subtract(search, matches, exemption.filter(isReproducible));
    return matches.filter(isWritable);
  });
}

function holdsForNewConnections({ field, values, isNegated }: Condition): boolean {
  return field === 'state' && !isNegated && values?.includes('new') === true;
}

/** Whether a match can be written for iptables, which needs a port's protocol. Only TCP and UDP are supported here. */
function isWritable({ protocol, port }: NatMatch): boolean {
  return port === undefined || (protocol?.isNegated === false && /^(tcp|udp)$/.test(protocol.value));
}

/** The parts of `matches` that fail any of the conditions. */
function subtract(
  search: Search,
  matches: readonly NatMatch[],
  conditions: readonly Reproducible[],
): readonly NatMatch[] {
  return conditions.flatMap((failed, at) =>
    narrow(search, matches, [...conditions.slice(0, at), { ...failed, isNegated: !failed.isNegated }]),
  );
}

/** The parts of `matches` that meet all conditions. */
function narrow(
  search: Search,
  matches: readonly NatMatch[],
  conditions: readonly Reproducible[],
): readonly NatMatch[] {
  let parts = matches;
  for (const { field, values, isNegated } of conditions) {
    const withValue = (before: readonly NatMatch[], value: string): readonly NatMatch[] =>
      search.steps > STEPS_MAX
        ? []
        : before.flatMap((match) => withTest(search, match, field, { value, isNegated }));
    parts = isNegated ? values.reduce(withValue, parts) : values.flatMap((value) => withValue(parts, value));
  }
  return parts;
}

function withTest(
  search: Search,
  match: NatMatch,
  field: keyof NatMatch,
  test: FieldTest,
): readonly NatMatch[] {
  const { all, spanOf, divide } = search.domains[field];
  const passing = (value: string, by: FieldTest): readonly string[] => {
    const [own, tested] = [spanOf(value), spanOf(by.value)];
    if (++search.steps > STEPS_MAX || own === null || tested === null) return [];
    if (own[1] < tested[0] || tested[1] < own[0]) return by.isNegated ? [value] : [];
    if (tested[0] <= own[0] && own[1] <= tested[1]) return by.isNegated ? [] : [value];
    return divide(value).flatMap((part) => passing(part, by));
  };

  const known = match[field];
  const isAddressRange = (field === 'src' || field === 'dst') && test.value.includes('-');
  // Take a field's first test as it is, with two exceptions: an address range, for which iptables needs a module, and
  // a test that covers all values, which iptables does not print.
  if (known === undefined && !isAddressRange && test.value !== all) {
    search.steps++;
    return [{ ...match, [field]: test }];
  }

  const values = known?.isNegated ? passing(all, known) : [known?.value ?? all];
  return values
    .flatMap((value) => passing(value, test))
    .map((value) => (value === all ? match : { ...match, [field]: { value, isNegated: false } }));
}

function domainsOf(family: Family, lans: readonly string[]): Search['domains'] {
  const addresses = { all: family === 4 ? '0.0.0.0/0' : '::/0', spanOf: addressSpan, divide: halvePrefix };
  const interfaces = namesDomain(
    lans.filter((name) => !name.endsWith('*')),
    (name) => INTERFACE.test(name),
  );
  const protocols = ['tcp', 'udp', family === 4 ? 'icmp' : 'ipv6-icmp'];
  return {
    src: addresses,
    dst: addresses,
    in: interfaces,
    out: interfaces,
    protocol: namesDomain(protocols, (name) => protocols.includes(name)),
    port: { all: '0-65535', spanOf: portSpan, divide: halvePorts },
  };
}

/** The domain of a field whose values are names. A wildcard is divided into the names of `known` that it matches. */
function namesDomain(known: readonly string[], isValid: (name: string) => boolean): Domain {
  return {
    all: '*',
    spanOf: (name) =>
      name === '*' || isValid(name) ? [name.replace('*', ''), name.replace('*', '\uffff')] : null,
    divide: (wildcard) => known.filter((name) => namesInterface(wildcard, name)),
  };
}

function addressSpan(value: string): Span | null {
  const prefix = parseCidr(value);
  const [first, last = first] = prefix ? [cidrBase(prefix), cidrLast(prefix)] : value.split('-').map(parseIp);
  return first === undefined || last === undefined ? null : [ipToBigInt(first), ipToBigInt(last)];
}

function halvePrefix(value: string): readonly string[] {
  const prefix = toCidr(value);
  return [cidrBase(prefix), cidrLast(prefix)].map((ip) => cidrOf(ip, cidrLength(prefix) + 1));
}

function portSpan(value: string): readonly [number, number] | null {
  const ports = parsePorts(value);
  return ports && [ports.first, ports.last];
}

function halvePorts(value: string): readonly string[] {
  const [first, last] = portSpan(value) ?? [0, 0];
  const middle = Math.floor((first + last) / 2);
  const range = (from: number, to: number): string => (from === to ? `${from}` : `${from}-${to}`);
  return [range(first, middle), range(middle + 1, last)];
}

/** The `filters` parameter of the Docker Engine API. Pure. */
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import { DecodeError, fieldsOf, list, parseJsonBytes, string } from '../../lib/text/strict-json.ts';
import { type Container, dockerNetworkId } from './documents.ts';

/** The values that an object has for each filter. */
export type Facts = Readonly<Record<string, readonly string[]>>;
/** Whether an object matches. Its facts are built only if the request has a filter. */
export type Filter = (factsOf: () => Facts) => boolean;

interface Condition {
  readonly name: string;
  /** One matcher for each of the filter's values. */
  readonly matchers: readonly Matcher[];
}
type Matcher = (fact: string) => boolean;

const FILTER_NAMES: readonly string[] = [
  'container',
  'driver',
  'event',
  'expose',
  'health',
  'id',
  'label',
  'name',
  'network',
  'scope',
  'status',
  'type',
];
const FILTERS_BYTES_MAX = 4_096;
const VALUES_MAX = 32;
const FULL_ID: RegExp = /^\w{64}$/;
/**
 * The patterns that are accepted for a name. Docker takes any regular expression, but one with repetition
 * could stall the agent.
 */
const SAFE_PATTERN: RegExp = /^[\w/.^$|-]*$/;

/** Parses the JSON of the `filters` parameter. Throws DecodeError. */
export function parseFilters(json: string | null): Filter {
  const filters = parseJsonBytes(Buffer.from(json || '{}'), FILTERS_BYTES_MAX);
  const conditions = fieldsOf(filters).map(([name, values]) => parseCondition(name, values));
  if (conditions.length === 0) return () => true;
  return (factsOf) => {
    const facts = factsOf();
    return conditions.every((condition) => isMet(condition, facts));
  };
}

export function containerFacts(container: Container, network: NamedNetwork): Facts {
  const { id, name, labels, health, ports } = container;
  return {
    container: [id, name],
    expose: ports.flatMap((port) => [port, port.replace('/tcp', '')]),
    health: [health ?? 'none'],
    id: [id],
    label: Object.entries(labels).flatMap(([key, value]) => [key, `${key}=${value}`]),
    name: [name, `/${name}`],
    network: [dockerNetworkId(network), network.name],
    scope: ['local'],
    status: ['running'],
    type: ['container'],
  };
}

export function networkFacts(network: NamedNetwork): Facts {
  return {
    driver: ['bridge'],
    id: [dockerNetworkId(network)],
    name: [network.name],
    scope: ['local'],
    type: ['custom'],
  };
}

function parseCondition(name: string, given: unknown): Condition {
  if (!FILTER_NAMES.includes(name)) throw new DecodeError(`invalid filter '${name}'`);
  // Old clients send the values as a list, new ones as the keys of an object.
  const items = Array.isArray(given) ? given : fieldsOf(given).map(([key]) => key);
  const values = list(string, VALUES_MAX)(items);
  return { name, matchers: values.map(name === 'name' ? patternMatcher : valueMatcher) };
}

/**
 * Whether an object meets a condition. All values of `label` have to match, and one value of any other
 * filter.
 */
function isMet({ name, matchers }: Condition, facts: Facts): boolean {
  if (matchers.length === 0) return true;
  const values = facts[name] ?? [];
  const hasMatch = (matcher: Matcher): boolean => values.some(matcher);
  return name === 'label' ? matchers.every(hasMatch) : matchers.some(hasMatch);
}

/** A matcher for an exact value. An id also matches by its start. */
function valueMatcher(value: string): Matcher {
  return (fact) => fact === value || (fact.startsWith(value) && FULL_ID.test(fact));
}

function patternMatcher(pattern: string): Matcher {
  if (!SAFE_PATTERN.test(pattern)) throw new DecodeError(`filter 'name' supports only ^ $ . and |`);
  const expression = new RegExp(pattern);
  return (fact) => expression.test(fact);
}

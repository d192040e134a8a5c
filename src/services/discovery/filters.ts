/** The `filters` parameter of the Docker Engine API. Pure. */
import { DecodeError, fieldsOf, list, parseJsonBytes, string } from '../../lib/strict-json.ts';

/** The values that an object has for each filter. They are built only if there is a filter. */
export type Facts = Readonly<Record<string, readonly string[]>>;
export type Filter = (factsOf: () => Facts) => boolean;

const FILTERS = 'container driver event expose health id label name network scope status type'.split(' ');
const filterValues = list(string, 32);

/** An object has to match each filter: all values of `label`, and one value of any other. Throws DecodeError. */
export function parseFilters(json: string | null): Filter {
  const tests = fieldsOf(parseJsonBytes(Buffer.from(json || '{}'), 4_096)).map(([name, given]) => {
    if (!FILTERS.includes(name)) throw new DecodeError(`invalid filter '${name}'`);
    // Old clients send the values as a list, new ones as the keys of an object.
    const values = filterValues(Array.isArray(given) ? given : fieldsOf(given).map(([key]) => key));
    const matchers = values.map((value) => matcher(name, value));
    const quantifier = name === 'label' || values.length === 0 ? 'every' : 'some';
    return (facts: Facts) => matchers[quantifier]((matches) => facts[name]?.some(matches));
  });
  return (factsOf) => {
    const facts = tests.length > 0 ? factsOf() : {};
    return tests.every((test) => test(facts));
  };
}

function matcher(name: string, value: string): (fact: string) => boolean {
  if (name !== 'name') return (fact) => fact === value || (fact.startsWith(value) && /^\w{64}$/.test(fact));
  // Docker takes any regular expression, but one with repetition could stall the agent.
  if (!/^[\w/.^$|-]*$/.test(value)) throw new DecodeError(`filter 'name' supports only ^ $ . and |`);
  return (fact) => fact.match(value) !== null;
}

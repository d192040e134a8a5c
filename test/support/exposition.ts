/**
 * A strict parser of Prometheus' text format, independent of the program's own writer. It checks the syntax of every line,
 * that each family comes once and in one piece, that buckets are cumulative, and that no series comes twice.
 */
export interface ReadSample {
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly value: number;
}

export interface ReadFamily {
  readonly type: string;
  readonly help: string;
  readonly samples: readonly ReadSample[];
}

const NAME = '[a-zA-Z_:][a-zA-Z0-9_:]*';
const VALUE = '[+-]?(?:[0-9]+(?:\\.[0-9]+)?(?:e[+-]?[0-9]+)?|Inf)|NaN';
const LABEL = '[a-zA-Z_][a-zA-Z0-9_]*="(?:[^"\\\\\\n]|\\\\[\\\\n"])*"';
const SAMPLE = new RegExp(`^(${NAME})(?:\\{(${LABEL}(?:,${LABEL})*)\\})? (${VALUE})$`);
const SUFFIXES: Readonly<Record<string, readonly string[]>> = {
  counter: [''],
  gauge: [''],
  summary: ['_sum', '_count'],
  histogram: ['_bucket', '_sum', '_count'],
};

/** Parses the text into metric families by name. Throws with the line that is wrong. */
export function readExposition(text: string): ReadonlyMap<string, ReadFamily> {
  if (!text.endsWith('\n')) throw new Error('the last line does not end');
  const families = new Map<string, { type: string; help: string; samples: ReadSample[] }>();
  const series = new Set<string>();
  let open = { name: '', help: '', type: '' };
  for (const line of text.slice(0, -1).split('\n')) {
    const fail = (why: string): never => {
      throw new Error(`${why}: ${line}`);
    };
    const [, kind, name = '', rest = ''] = /^# (HELP|TYPE) (\S+) (.+)$/.exec(line) ?? [];
    if (kind === 'HELP') {
      if (families.has(name)) fail('a family comes twice');
      open = { name, help: rest, type: '' };
    } else if (kind === 'TYPE') {
      if (open.name !== name || open.type !== '') fail('a type without its help');
      if (SUFFIXES[rest] === undefined) fail('no such type');
      if ((rest === 'counter') !== name.endsWith('_total'))
        fail('a counter is called _total, and nothing else');
      open = { name, help: open.help, type: rest };
      families.set(name, { type: rest, help: open.help, samples: [] });
    } else {
      const [, sample = fail('no sample'), labelText = '', value = ''] = SAMPLE.exec(line) ?? [];
      const family = families.get(open.name) ?? fail('a sample of no family');
      const suffix = sample.slice(open.name.length);
      if (!sample.startsWith(open.name) || !SUFFIXES[family.type]?.includes(suffix))
        fail('a sample of another family');
      const key = `${sample}{${labelText}}`;
      if (series.has(key)) fail('a series comes twice');
      series.add(key);
      family.samples.push({
        name: sample,
        labels: readLabels(labelText),
        value: Number(value.replace('Inf', 'Infinity')),
      });
    }
  }
  for (const [name, { type, samples }] of families) {
    if (samples.length === 0) throw new Error(`${name} has no sample`);
    if (type === 'histogram') checkBuckets(name, samples);
  }
  return families;
}

function readLabels(text: string): Readonly<Record<string, string>> {
  const pairs = [...text.matchAll(/([^,=]+)="((?:[^"\\]|\\.)*)"/g)];
  const names = pairs.map(([, name]) => name);
  if (new Set(names).size !== names.length) throw new Error(`a label comes twice: ${text}`);
  return Object.fromEntries(
    pairs.map(([, name = '', value = '']) => [
      name,
      value.replace(/\\(.)/g, (_, one: string) => (one === 'n' ? '\n' : one)),
    ]),
  );
}

function checkBuckets(name: string, samples: readonly ReadSample[]): void {
  const buckets = samples.filter((sample) => sample.name === `${name}_bucket`);
  const bounds = buckets.map(({ labels }) => Number((labels['le'] ?? '').replace('+Inf', 'Infinity')));
  const grows = (values: readonly number[]): boolean =>
    values.every((value, i) => i === 0 || value >= (values[i - 1] ?? 0));
  const count = samples.find((sample) => sample.name === `${name}_count`)?.value;
  if (!grows(bounds) || bounds.at(-1) !== Number.POSITIVE_INFINITY)
    throw new Error(`${name}: bounds ${bounds}`);
  if (!grows(buckets.map(({ value }) => value)) || buckets.at(-1)?.value !== count)
    throw new Error(`${name}: the buckets do not add up to ${count}`);
}

/** Text for people: tables, lists of names and values, wrapped sentences, durations and counts. */

/** The columns of the narrowest usual terminal. */
const WIDTH = 80;

export interface Cell {
  readonly text: string;
  /** Colours the cell. Applied after padding, because colour codes have no width. */
  readonly paint?: ((text: string) => string) | undefined;
}

/** A cell may have several lines. A text in place of the cells is printed across all columns. */
export type Row = readonly (Cell | string)[] | string;

/** Columns, two spaces apart, each as wide as its widest cell. */
export function table(header: readonly string[], rows: readonly Row[]): string {
  const lines = [header, ...rows].flatMap((row): readonly (readonly Cell[] | string)[] =>
    typeof row === 'string' ? [row] : linesOf(row),
  );
  const widths = header.map((_, column) =>
    Math.max(...lines.map((line) => (typeof line === 'string' ? 0 : (line[column]?.text.length ?? 0)))),
  );
  return lines.map((line) => (typeof line === 'string' ? line : aligned(line, widths))).join('\n');
}

function linesOf(row: readonly (Cell | string)[]): readonly (readonly Cell[])[] {
  const cells = row.map((cell) => (typeof cell === 'string' ? { text: cell } : cell));
  const texts = cells.map(({ text }) => text.split('\n'));
  const height = Math.max(...texts.map((lines) => lines.length));
  return Array.from({ length: height }, (_, at) =>
    cells.map((cell, column) => ({ ...cell, text: texts[column]?.[at] ?? '' })),
  );
}

/** The greatest width of the name column. A longer name, such as a cloud host's, would leave no room for the values. */
const NAME_WIDTH = 24;

/** Names on the left, values on the right. A long name has a line of its own above its value. */
export function pairs(rows: readonly (readonly [name: string, value: string])[]): string {
  const width = Math.max(0, ...rows.map(([name]) => name.length).filter((length) => length <= NAME_WIDTH));
  const left = (name: string): string =>
    name.length > NAME_WIDTH ? `${name}\n${' '.repeat(width)}` : name.padEnd(width);
  return rows.map(([name, value]) => `${left(name)}  ${wrap(value, width + 2)}`.trimEnd()).join('\n');
}

/**
 * Breaks a text between words, so that it fits beside `indent` columns. What stands in quotes stays on one line, because it
 * may be a command to copy.
 */
export function wrap(text: string, indent = 0): string {
  const lines: string[] = [];
  for (const word of text.match(/[^\s"]*"[^"]*"\S*|\S+/g) ?? []) {
    const longer = `${lines.at(-1) ?? ''} ${word}`;
    if (lines.length > 0 && longer.length <= WIDTH - indent) lines[lines.length - 1] = longer;
    else lines.push(word);
  }
  return lines.join(`\n${' '.repeat(indent)}`);
}

export function orDash(value: string | number | null): string {
  return value === null ? '-' : String(value);
}

/** An IPv4 and an IPv6 value, or the one of them that exists. In a table they stand below each other. */
export function both(ipv4: string | null, ipv6: string | null | undefined, separator = ', '): string {
  return [ipv4, ipv6].filter((one) => typeof one === 'string').join(separator) || '-';
}

/** How far away a time is: `in 23 h`, `5 min ago`. */
export function fromNow(time: string | null): string {
  if (time === null) return '-';
  const ms = Date.parse(time) - Date.now();
  return ms >= 0 ? `in ${duration(ms)}` : `${duration(-ms)} ago`;
}

/** A time to the second, as `leases --at` takes it. */
export function moment(time: string): string {
  return time.replace(/\.\d+Z$/, 'Z');
}

/** A rounded duration: `340 ms`, `12 s`, `5 min`, `3 h`, `2 days`. */
export function duration(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)} ms`;
  const steps = [
    { unit: 'days', ms: 86_400_000 },
    { unit: 'h', ms: 3_600_000 },
    { unit: 'min', ms: 60_000 },
  ];
  const step = steps.find((candidate) => ms >= 2 * candidate.ms) ?? { unit: 's', ms: 1_000 };
  return `${Math.floor(ms / step.ms)} ${step.unit}`;
}

export function count(n: number, singular: string, plural = `${singular}s`): string {
  return `${n} ${n === 1 ? singular : plural}`;
}

/** The first digits of an id, which commands accept in place of the whole. */
export function shortId(id: string): string {
  return id.slice(0, 8);
}

function aligned(row: readonly Cell[], widths: readonly number[]): string {
  return row
    .map(({ text, paint }, column) => {
      const padded = column === row.length - 1 ? text : text.padEnd(widths[column] ?? 0);
      return paint === undefined ? padded : paint(padded);
    })
    .join('  ')
    .trimEnd();
}

/** An address with the short name of the container or host that has it, where that is known: `10.5.42.7 (web)`. */
export function named({ ip, name }: { readonly ip: string; readonly name?: string | null }): string {
  return name === undefined || name === null ? ip : `${ip} (${name.replace(/\..*/, '')})`;
}

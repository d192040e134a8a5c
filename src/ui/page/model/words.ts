/** Numbers, lists and times as the page writes them. Pure. */

export function count(n: number, singular: string, plural = `${singular}s`): string {
  return `${n.toLocaleString('en')} ${n === 1 ? singular : plural}`;
}

export function distinct<T>(items: readonly T[]): readonly T[] {
  return [...new Set(items)];
}

/** Orders `web-2` before `web-10`. */
export const compareNames: (a: string, b: string) => number = new Intl.Collator('en', { numeric: true })
  .compare;

/** Cuts the middle out of a long name, because similar names mostly differ at their ends. */
export function shorten(name: string, max: number): string {
  const kept = Math.floor(max / 2);
  return name.length > max ? `${name.slice(0, max - kept - 1)}…${name.slice(-kept)}` : name;
}

/** The time of day, with the date unless it is today's. */
export function timeText(at: string | number, now = new Date()): string {
  const time = new Date(at);
  const clock = { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' } as const;
  const isToday = time.toDateString() === now.toDateString();
  return time.toLocaleString(
    undefined,
    isToday ? { ...clock, second: '2-digit' } : { ...clock, month: 'short', day: 'numeric' },
  );
}

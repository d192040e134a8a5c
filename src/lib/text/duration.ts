/** Durations as text for people. Pure. */

const UNITS = [
  { name: 'days', ms: 86_400_000 },
  { name: 'h', ms: 3_600_000 },
  { name: 'min', ms: 60_000 },
] as const;

/** A duration as text, rounded down and without its sign: `340 ms`, `12 s`, `5 min`, `3 h`, `2 days`. */
export function duration(signedMs: number): string {
  const ms = Math.abs(signedMs);
  if (ms < 1_000) return `${Math.floor(ms)} ms`;
  const unit = UNITS.find((candidate) => ms >= 2 * candidate.ms) ?? { name: 's', ms: 1_000 };
  return `${Math.floor(ms / unit.ms)} ${unit.name}`;
}

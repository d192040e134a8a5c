/** Normalises exposed ports. Docker stores any text that a client sends: Compose sends `80` or `80-82`. Pure. */

import { PORT_MAX } from '../../config/limits.ts';

/** The most exposed ports that are kept for a container. The lowest ones stay. */
export const EXPOSED_PORTS_MAX = 4_096;
const PROTOCOLS = ['tcp', 'udp', 'sctp'] as const;

interface PortRange {
  readonly first: number;
  readonly last: number;
  readonly protocol: string;
}

/** Returns distinct ports such as `53/udp`, in ascending order. Texts that name no port are skipped. */
export function normalisePorts(texts: readonly string[]): readonly string[] {
  const ranges = texts.flatMap((text) => parseRange(text) ?? []);
  const ports = PROTOCOLS.flatMap((protocol) => {
    const numbers = lowestNumbers(ranges.filter((range) => range.protocol === protocol));
    return numbers.map((number) => ({ number, protocol }));
  });
  return ports
    .sort((a, b) => a.number - b.number)
    .slice(0, EXPOSED_PORTS_MAX)
    .map(({ number, protocol }) => `${number}/${protocol}`);
}

function parseRange(text: string): PortRange | null {
  const match = /^(\d+)(?:-(\d+))?(?:\/([a-z]*))?$/.exec(text.trim().toLowerCase());
  if (match === null) return null;
  const first = Number(match[1]);
  const last = Number(match[2] ?? first);
  return last > PORT_MAX ? null : { first, last, protocol: match[3] || 'tcp' };
}

/** The lowest port numbers in the ranges, up to the limit. Visits each number once, however many ranges overlap. */
function lowestNumbers(ranges: readonly PortRange[]): readonly number[] {
  const numbers: number[] = [];
  let next = 1;
  for (const { first, last } of ranges.toSorted((a, b) => a.first - b.first)) {
    next = Math.max(next, first);
    while (next <= last && numbers.length < EXPOSED_PORTS_MAX) numbers.push(next++);
  }
  return numbers;
}

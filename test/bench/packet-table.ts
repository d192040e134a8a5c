/** Averages the packet figures of several copies of the same hosts, and formats them. Pure. */
import { groupBy } from '../../src/lib/collections/group-by.ts';
import type { PacketCost } from './packet-cost.ts';
import type { PacketPath } from './packet-hosts.ts';
import { type Estimate, estimate, formatEstimate, type Relative, round } from './statistics.ts';
import { markdownTable } from './table.ts';

const WORKS = ['roundTrip', 'stream', 'connection', 'udp'] as const;
type Work = (typeof WORKS)[number];

/** The rivals for which there are budgets. */
export const FLANNEL = 'flannel';
export const PROTECTED_FLANNEL = "flannel with Docker's protection";
export const NO_AGENT = 'host without an agent';
export const ONE_CONTAINER = 'the same with one container';

export type Speeds = Readonly<Record<Work, number>>;

/** The speed of a setup relative to another. */
export interface Comparison {
  readonly rival: string;
  readonly speeds: Speeds;
}

/** The figures of one copy. Speeds are relative to routes made by hand, or to a host without an agent. */
export interface PacketSample extends PacketCost {
  readonly path: PacketPath;
  readonly setup: string;
  readonly against: readonly Comparison[];
  /** Milliseconds of CPU time for a gigabyte, in client and server together. */
  readonly iperf3?: Relative;
}

/** `tcp` is the geometric mean of round trip, stream and new connection. */
export interface MeanComparison extends Readonly<Record<Work | 'tcp', Estimate>> {
  readonly rival: string;
}

export interface PacketRow extends Omit<PacketSample, 'against'> {
  readonly against: readonly MeanComparison[];
}

/** A row for each path and setup. */
export function averageCopies(samples: readonly PacketSample[]): readonly PacketRow[] {
  return [...groupBy(samples, ({ path, setup }) => `${path} ${setup}`).values()].flatMap((copies) => {
    if (copies[0] === undefined) return [];
    const means = forWorks((work) => ({
      cost: round(estimate(copies.map((copy) => copy[work].cost)).mean),
      speed: estimate(copies.map((copy) => copy[work].speed)).mean,
    }));
    return { ...copies[0], ...means, against: averageComparisons(copies.flatMap(({ against }) => against)) };
  });
}

function averageComparisons(comparisons: readonly Comparison[]): readonly MeanComparison[] {
  return [...groupBy(comparisons, ({ rival }) => rival)].map(([rival, copies]) => ({
    rival,
    ...forWorks((work) => estimate(copies.map(({ speeds }) => speeds[work]))),
    tcp: estimate(
      copies.map(({ speeds }) => Math.cbrt(speeds.roundTrip * speeds.stream * speeds.connection)),
    ),
  }));
}

export function forWorks<T>(of: (work: Work) => T): Readonly<Record<Work, T>> {
  return { roundTrip: of('roundTrip'), stream: of('stream'), connection: of('connection'), udp: of('udp') };
}

/**
 * Two tables in Markdown. The first has the costs, and in brackets the speed relative to routes made by hand or to a host
 * without an agent. The second has the speed relative to each setup's rivals, with its standard error.
 */
export function packetTables(rows: readonly PacketRow[]): string {
  const cell = (figure: Relative | undefined): string =>
    figure === undefined ? '' : `${figure.cost.toFixed(1)} (${figure.speed.toFixed(3)})`;
  const costs = markdownTable(
    [
      ...['path', 'setup', 'round trip, µs', '60 kB of a stream, µs', 'new connection, µs'],
      ...['UDP round trip, µs', 'iperf3, ms/GB'],
    ],
    rows.map((row) => [row.path, row.setup, ...WORKS.map((work) => cell(row[work])), cell(row.iperf3)]),
  );
  const speeds = markdownTable(
    ['path', 'setup', 'against', 'round trip', 'stream', 'new connection', 'UDP', 'mean of TCP'],
    rows.flatMap(({ path, setup, against }) =>
      against.map((one) => [
        path,
        setup,
        one.rival,
        ...[...WORKS, 'tcp' as const].map((work) => formatEstimate(one[work])),
      ]),
    ),
  );
  return costs + speeds;
}

/** Averages the packet figures of several copies of the same hosts, and formats them. Pure. */
import { groupBy } from '../../src/lib/group-by.ts';
import type { PacketCost } from './packet-cost.ts';
import type { PacketPath } from './packet-hosts.ts';
import { type Estimate, estimate, formatEstimate, type Relative, round } from './statistics.ts';
import { markdownTable } from './table.ts';

const WORKS = ['roundTrip', 'stream', 'connection', 'udp'] as const;
type Work = (typeof WORKS)[number];

/** The figures of one copy. Speeds are relative to routes made by hand, or to a host without an agent. */
export interface PacketSample extends PacketCost {
  readonly path: PacketPath;
  readonly setup: string;
  /** What the setup's users would have otherwise, in the same turns. */
  readonly rival?: { readonly setup: string; readonly cost: PacketCost };
  /** Milliseconds of CPU time for a gigabyte, in client and server together. */
  readonly iperf3?: Relative;
}

export interface PacketRow extends Omit<PacketSample, 'rival'> {
  readonly against?: { readonly setup: string } & Readonly<Record<Work, Estimate>>;
}

/** A row for each path and setup. */
export function averageCopies(samples: readonly PacketSample[]): readonly PacketRow[] {
  return [...groupBy(samples, ({ path, setup }) => `${path} ${setup}`).values()].flatMap((copies) => {
    if (copies[0] === undefined) return [];
    const { rival, ...first } = copies[0];
    const means = forWorks((work) => ({
      cost: round(estimate(copies.map((copy) => copy[work].cost)).mean),
      speed: estimate(copies.map((copy) => copy[work].speed)).mean,
    }));
    const ratios = forWorks((work) =>
      estimate(copies.map((copy) => copy[work].speed / (copy.rival?.cost[work].speed ?? Number.NaN))),
    );
    return { ...first, ...means, ...(rival && { against: { setup: rival.setup, ...ratios } }) };
  });
}

function forWorks<T>(of: (work: Work) => T): Readonly<Record<Work, T>> {
  return { roundTrip: of('roundTrip'), stream: of('stream'), connection: of('connection'), udp: of('udp') };
}

/**
 * Two tables in Markdown. The first has the costs, and in brackets the speed relative to routes made by hand or to a host
 * without an agent. The second has the speed relative to each setup's rival, with its standard error.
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
    ['path', 'setup', 'against', 'round trip', 'stream', 'new connection', 'UDP'],
    rows.flatMap(({ path, setup, against }) =>
      against ? [[path, setup, against.setup, ...WORKS.map((work) => formatEstimate(against[work]))]] : [],
    ),
  );
  return costs + speeds;
}

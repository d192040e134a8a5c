/** The budgets of speed and cost, and the table that sets the measured figures beside them. Pure. */
import type { AgentFigures } from './agents.ts';
import type { DataPlaneFigures, Part } from './dataplane.ts';
import type { PacketRow } from './packets.ts';

/** The parts of the benchmark that have budgets. A part that did not run is missing. */
export interface Measured {
  readonly agents?: AgentFigures;
  readonly dataPlane?: DataPlaneFigures;
  readonly packets?: readonly PacketRow[];
}

type Row = readonly [
  what: string,
  measured: number | undefined,
  bound: 'at most' | 'at least',
  budget: number,
];

/** The table in Markdown, with a row for each figure that was measured. */
export function budgetTable(figures: Measured): string {
  const lines = rows(figures).flatMap(([what, measured, bound, budget]) => {
    if (measured === undefined) return [];
    const isMet = bound === 'at most' ? measured <= budget : measured >= budget;
    return `| ${what} | ${measured} | ${bound} ${budget} | ${isMet ? 'met' : 'missed'} |\n`;
  });
  return lines.length === 0 ? '' : `| what | measured | budget | |\n|---|---|---|---|\n${lines.join('')}`;
}

function rows({ agents, dataPlane, packets = [] }: Measured): readonly Row[] {
  const flushes = succeeded(dataPlane?.firewallRepair);
  return [
    ['a new host routed after the leader was killed, ms', agents?.failoverToRoutedMs?.p50, 'at most', 1500],
    [
      'damaged route or neighbour back, p99, ms',
      succeeded(dataPlane?.repair)?.operationsMs?.p99,
      'at most',
      20,
    ],
    ['rules back after `iptables -F`, ms', flushes?.iptablesNftMs?.p50, 'at most', 100],
    ['the same with `iptables-legacy`, ms', flushes?.iptablesLegacyMs?.p50, 'at most', 100],
    ['rules back after `nft flush ruleset`, ms', flushes?.nftFlushMs?.p50, 'at most', 100],
    ['longest pause of the event loop meanwhile, ms', flushes?.pauseMs?.p50, 'at most', 10],
    ...packets.flatMap(packetRows),
  ];
}

/** The budgets of one path and setup, as speeds relative to routes made by hand. */
function packetRows({ path, setup, roundTrip, stream, connection }: PacketRow): readonly Row[] {
  const row = (work: string, speed: number, budget: number): Row => [
    `${path}, ${setup}: ${work}`,
    speed,
    'at least',
    budget,
  ];
  const established = (budget: number): readonly Row[] => [
    row('round trip', roundTrip.speed, budget),
    row('stream', stream.speed, budget),
  ];
  if (setup === 'ordinary') return established(0.86);
  if (setup !== 'fast-path') return [];
  return [...established(path === 'direct' ? 1.4 : 1.25), row('new connection', connection.speed, 0.9)];
}

function succeeded<T extends object>(part: Part<T | null> | undefined): T | undefined {
  return part === undefined || part === null || 'error' in part ? undefined : part;
}

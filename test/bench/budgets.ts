/** The budgets of speed and cost, and the table that sets the measured figures beside them. Pure. */
import type { AgentFigures } from './agents.ts';
import type { DataPlaneFigures, Part } from './dataplane.ts';
import type { Comparison } from './etcd-comparison.ts';
import type { Fleet } from './fleet.ts';
import type { Instructions, PathCosts } from './instructions.ts';
import type { Starts } from './start.ts';
import { round } from './statistics.ts';

/** The parts of the benchmark that have budgets. A part that did not run is missing. */
export interface Measured {
  readonly start?: Starts;
  readonly agents?: AgentFigures;
  readonly dataPlane?: DataPlaneFigures;
  readonly besideEtcd?: Comparison;
  readonly fleet?: readonly Fleet[];
  readonly instructions?: Instructions;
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

function rows({ start, agents, dataPlane, besideEtcd, fleet, instructions }: Measured): readonly Row[] {
  const { result: nodeMs = 0, cpu: nodeCpuMs = 0 } = start?.bareNode ?? {};
  const written = 'subnet-file-written';
  const flushes = succeeded(dataPlane?.firewallRepair);
  const writes = (count: number) => besideEtcd?.writes.find(({ inFlight }) => inFlight === count)?.ratio;
  const fleetOf = (size: number) => fleet?.find(({ hosts }) => hosts === size);
  return [
    ['`init` to ready, ms', start?.init['result'], 'at most', 700],
    ['`join` to subnet.env, ms', start?.join[written], 'at most', 2 * nodeMs + 200],
    ['restart to subnet.env, ms', start?.restart[written], 'at most', nodeMs + 200],
    ['CPU of a `join`, ms', start?.join['cpu'], 'at most', 2 * nodeCpuMs + 150],
    ['`join` beside eight busy processes, ms', start?.busy.join[written], 'at most', 2000],
    ['restart beside eight busy processes, ms', start?.busy.restart[written], 'at most', 2000],
    ['a new host routed after the leader was killed, ms', agents?.failoverToRoutedMs?.p50, 'at most', 1500],
    ['idle agent, MB', agents?.rssMb?.p50, 'at most', 65],
    ['idle agent, % of a core', agents?.idleCpuPercent?.p50, 'at most', 0.8],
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
    [
      'throughput against hand-made routes, direct',
      succeeded(dataPlane?.throughput.direct)?.ratio?.p50,
      'at least',
      1,
    ],
    [
      'throughput against hand-made routes, vxlan',
      succeeded(dataPlane?.throughput.vxlan)?.ratio?.p50,
      'at least',
      1,
    ],
    ...Object.entries(instructions ?? {}).flatMap(([kind, costs]) => speedRows(kind, costs)),
    ['writes against etcd, 1 in flight', writes(1), 'at least', 1],
    ['writes against etcd, 16 in flight', writes(16), 'at least', 3],
    ['writes against etcd, 256 in flight', writes(256), 'at least', 4],
    ['100 hosts join and lose their leader, ms', fleetOf(100)?.stormMs, 'at most', 30_000],
    ['a lease on all of 500 hosts, ms', fleetOf(500)?.leaseEverywhereMs?.p50, 'at most', 1000],
  ];
}

/** The rows for one kind of path: its speed by counted instructions, relative to the same path made by hand. */
function speedRows(kind: string, costs: PathCosts): readonly Row[] {
  return (['byAgent', 'fastPath'] as const).flatMap((setup) =>
    (['kilobyte', 'roundTrip'] as const).map(
      (unit): Row => [
        `${kind}${setup === 'fastPath' ? ' with `--fast-path`' : ''}, ${unit === 'kilobyte' ? 'throughput' : 'round trips'} by instructions`,
        round(costs.byHand[unit] / costs[setup][unit]),
        'at least',
        kind === 'wireguard' ? 0.97 : 1,
      ],
    ),
  );
}

function succeeded<T extends object>(part: Part<T | null> | undefined): T | undefined {
  return part === undefined || part === null || 'error' in part ? undefined : part;
}

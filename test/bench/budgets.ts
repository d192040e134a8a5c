/** The budgets of speed and cost, and the table that sets the measured figures beside them. Pure. */
import type { AgentFigures } from './agents.ts';
import type { ApplicationRow, WorkloadName } from './applications.ts';
import type { DataPlaneFigures, Part } from './dataplane.ts';
import type { Comparison } from './other-build.ts';
import type { PacketRow } from './packet-table.ts';
import { ratio } from './statistics.ts';
import type { SpeedRow, SwarmFigures } from './swarm.ts';
import { markdownTable } from './table.ts';

/** The parts of the benchmark that have budgets. A part that did not run is missing. */
export interface Measured {
  readonly agents?: AgentFigures;
  readonly dataPlane?: DataPlaneFigures;
  readonly swarm?: SwarmFigures;
  readonly packets?: readonly PacketRow[];
  readonly applications?: readonly ApplicationRow[];
  readonly comparisons?: readonly Comparison[];
}

type Row = readonly [
  what: string,
  measured: number | undefined,
  bound: 'at most' | 'at least',
  budget: number,
];

const WORKS = [
  ['roundTrip', 'round trip'],
  ['stream', 'stream'],
  ['connection', 'new connection'],
  ['udp', 'UDP'],
] as const;

/** The least speeds in the order of WORKS, relative to routes made by hand or to a host without an agent. */
const PACKET_BUDGETS: Readonly<Record<string, Partial<Record<PacketRow['path'], readonly number[]>>>> = {
  ordinary: { direct: [0.9, 0.9, 0.9], vxlan: [0.88, 0.88, 0.88] },
  'fast-path': { direct: [1.35, 1.3, 0.83], vxlan: [1.1, 1.1, 0.83] },
  'host with ordinary': { direct: [0.92, 0.92, 0.92, 0.9], vxlan: [0.92, 0.92, 0.92, 0.9] },
};

/** The least speeds of the fast path, relative to the ordinary path. */
const APPLICATION_BUDGETS: Readonly<Record<WorkloadName, number>> = {
  'nginx-1': 0.85,
  'nginx-20': 1.15,
  'nginx-100': 1.15,
  'nginx-unlimited': 1.15,
  'nginx-pool-64': 1.15,
  redis: 1.15,
  batches: 1.1,
  'one-way-udp': 0.85,
  'slow-connections': 0.8,
};

/** The least speeds of a service address with the fast path, relative to a Swarm overlay. */
const SWARM_BUDGETS = {
  direct: { 'nginx-1': 0.92, 'nginx-20': 1.15, 'nginx-unlimited': 1.25 },
  vxlan: { 'nginx-1': 0.6, 'nginx-20': 0.78, 'nginx-unlimited': 0.78 },
};

/** The most that a start or an idle agent may cost, relative to the last release. */
const GROWTH_MAX = 1.1;

/** The table in Markdown, with a row for each figure that was measured. */
export function budgetTable(figures: Measured): string {
  const lines = rows(figures).flatMap(([what, measured, bound, budget]) => {
    if (measured === undefined) return [];
    const isMet = bound === 'at most' ? measured <= budget : measured >= budget;
    return [[what, `${measured}`, `${bound} ${budget}`, isMet ? 'met' : 'missed']];
  });
  return markdownTable(['what', 'measured', 'budget', ''], lines);
}

function rows({
  agents,
  dataPlane,
  swarm,
  packets = [],
  applications = [],
  comparisons = [],
}: Measured): readonly Row[] {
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
    ...comparisons.map(
      (one): Row => [`${one.what}, against the other build`, one.ratio, 'at most', GROWTH_MAX],
    ),
    ...(swarm?.speeds.flatMap(swarmRows) ?? []),
    ...packets.flatMap(packetRows),
    ...applicationRows(applications),
  ];
}

function swarmRows({ path, setup, speeds }: SpeedRow): readonly Row[] {
  if (setup !== 'fast path, service address') return [];
  return Object.entries(SWARM_BUDGETS[path]).map(
    ([workload, budget]): Row => [
      `${path}, ${setup}: ${workload} against Swarm`,
      speeds[workload],
      'at least',
      budget,
    ],
  );
}

/** The budgets of one path and setup. */
function packetRows({ path, setup, ...cost }: PacketRow): readonly Row[] {
  const budgets = PACKET_BUDGETS[setup]?.[path] ?? [];
  return WORKS.flatMap(([work, title], index): readonly Row[] => {
    const budget = budgets[index];
    return budget === undefined
      ? []
      : [[`${path}, ${setup}: ${title}`, cost[work].speed, 'at least', budget]];
  });
}

function applicationRows(all: readonly ApplicationRow[]): readonly Row[] {
  return all
    .filter(({ setup }) => setup === 'fast-path')
    .map(({ workload, speed }): Row => {
      const ordinary = all.find((row) => row.workload === workload && row.setup === 'ordinary');
      return [
        `${workload}: fast path against ordinary path`,
        ordinary && ratio(speed, ordinary.speed),
        'at least',
        APPLICATION_BUDGETS[workload],
      ];
    });
}

function succeeded<T extends object>(part: Part<T | null> | undefined): T | undefined {
  return part === undefined || part === null || 'error' in part ? undefined : part;
}

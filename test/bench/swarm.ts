/**
 * Compares a named network and a service address with a real Swarm overlay, in turns. Swarm always uses VXLAN.
 * packet-cost.ts and applications.ts have the methods.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { Lab } from '../lab/lab.ts';
import { measureWorkloads, SETTLE_MS, type Subject } from './applications.ts';
import { measurePacketCost, measureStreamCost } from './packet-cost.ts';
import type { PathKind } from './packet-hosts.ts';
import { type PacketsOptions, packetsPlan } from './packets.ts';
import { type DaemonRow, measureDaemons } from './swarm-daemons.ts';
import { type DockerSetup, swarmSetup, tsflannelSetup, useSegments } from './swarm-hosts.ts';
import { markdownTable } from './table.ts';

const WORKLOADS = ['nginx-1', 'nginx-20', 'nginx-unlimited'] as const;

export interface SpeedRow {
  readonly path: PathKind;
  readonly setup: string;
  /** For each kind of work, the speed by CPU time relative to Swarm. */
  readonly speeds: Readonly<Record<string, number | undefined>>;
}

export interface SwarmFigures {
  readonly speeds: readonly SpeedRow[];
  readonly daemons: readonly DaemonRow[];
}

export async function compareWithSwarm(
  options: PacketsOptions,
  progress: (text: string) => void,
): Promise<SwarmFigures> {
  const speeds: SpeedRow[] = [];
  const daemons: DaemonRow[] = [];
  for (const path of packetsPlan(options).paths) {
    progress(`Swarm, ${path}`);
    await using lab = await Lab.createPlain();
    const swarm = await swarmSetup(lab);
    const ordinary = await tsflannelSetup(lab, path, false);
    const fast = await tsflannelSetup(lab, path, true);
    await delay(SETTLE_MS);
    const rows = await measureSpeeds(lab, { swarm, ordinary, fast }, options, progress);
    speeds.push(...rows.map((row) => ({ path, ...row })));
    if (path === 'direct') daemons.push(...(await measureDaemons([swarm, ordinary], options.short ? 1 : 7)));
  }
  return { speeds, daemons };
}

async function measureSpeeds(
  { directory }: Lab,
  { swarm, ordinary, fast }: Readonly<Record<'swarm' | 'ordinary' | 'fast', DockerSetup>>,
  options: PacketsOptions,
  progress: (text: string) => void,
): Promise<readonly Omit<SpeedRow, 'path'>[]> {
  const { rounds } = packetsPlan(options);
  const setups = [swarm, ordinary, fast];
  const subjects = setups.flatMap(subjectsOf);
  const pairs = subjects.map(({ containers }) => containers);
  const packets = await measurePacketCost(pairs, rounds);
  const plan = { subjects, idleAgents: ordinary.agents, directory, isShort: options.short === true };
  const applications = await measureWorkloads(WORKLOADS, plan, progress);
  for (const setup of setups) await useSegments(setup);
  const segmented = await measureStreamCost(pairs, rounds);
  return subjects.map(({ name }, index) => {
    const own = applications.filter(({ setup }) => setup === name);
    const speeds = {
      ...Object.fromEntries(own.map(({ workload, speed }) => [workload, speed])),
      ...Object.fromEntries(Object.entries(packets[index] ?? {}).map(([work, { speed }]) => [work, speed])),
      segmentedStream: segmented[index]?.speed,
    };
    return { setup: name, speeds };
  });
}

/** The server at its own address, and at its service address if it has one. */
function subjectsOf(setup: DockerSetup): readonly Subject[] {
  const { name, containers, service } = setup;
  if (service === undefined) return [setup];
  return [setup, { ...setup, name: `${name}, service address`, containers: { ...containers, via: service } }];
}

/** Two tables in Markdown. */
export function swarmTables({ speeds, daemons }: SwarmFigures): string {
  const works = Object.keys(speeds[0]?.speeds ?? {});
  const speedTable = markdownTable(
    ['path', 'against Swarm', ...works],
    speeds.map((row) => [row.path, row.setup, ...works.map((work) => row.speeds[work]?.toFixed(3) ?? '')]),
  );
  const daemonTable = markdownTable(
    ['setup', 'lookup, ms', 'its CPU time, ms', 'start, ms', 'memory, MB'],
    daemons.map((row) => [row.setup, row.lookupMs, row.lookupCpuMs, row.startMs, row.memoryMb].map(String)),
  );
  return speedTable + daemonTable;
}

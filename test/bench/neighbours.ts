/** Measures what an agent among 100 Nodes costs beside large rulesets of other programs. Figures include its nft and iptables. */
import { readFileSync } from 'node:fs';
import { ApiGateway } from '../support/kubernetes-api/gateway.ts';
import { StandInApi } from '../support/kubernetes-api/stand-in.ts';
import { type Agent, executable } from '../support/lab/agent.ts';
import { DEBIAN_RELEASES, writeTools } from '../support/lab/firewall-tools.ts';
import {
  blocklistChain,
  blocklistSet,
  type ForeignRules,
  iptablesServices,
  nftablesServices,
} from '../support/lab/foreign-rules.ts';
import { Lab } from '../support/lab/lab.ts';
import { usageSoFar } from './agent-usage.ts';
import { memoryMb } from './memory.ts';
import { addNode, addPod, createNodeAgent, numberedNode } from './nodes-lab.ts';
import { measureWork, readTree } from './process-work.ts';
import { median, sum } from './statistics.ts';
import { markdownTable } from './table.ts';

const NODES = 100;
/** Includes the search for foreign rules that drop packets. */
const CHANGE_MS = 8_000;
const SETTLE_MS = 15_000;
const MEMORY_SAMPLE_MS = 50;
const LOAD_MS_MAX = 900_000;

const ROWS: Readonly<Record<string, () => ForeignRules>> = {
  'iptables-20': () => iptablesServices(20, 'nft'),
  'iptables-2000': () => iptablesServices(2_000, 'nft'),
  'iptables-10000': () => iptablesServices(10_000, 'nft'),
  'legacy-10000': () => iptablesServices(10_000, 'legacy'),
  'nftables-10000': () => nftablesServices(10_000),
  'set-100000': () => blocklistSet(100_000, 'timeout'),
  'ranges-100000': () => blocklistSet(100_000, 'interval'),
  'chain-10000': () => blocklistChain(10_000),
};

interface Options {
  readonly rows?: string;
  readonly against?: string;
  /** The Debian release whose nft and iptables the host has; by default that of the image. */
  readonly tools?: string;
  readonly short?: boolean;
}

/** The CPU times of changes are beyond idling. */
interface Costs {
  readonly readyCpuMs: number;
  readonly foreignChangeCpuMs: number;
  readonly newPodCpuMs: number;
  readonly newNodeCpuMs: number;
  readonly peakMb: number;
}

export interface NeighbourFigures {
  readonly row: string;
  readonly build: string;
  /** Null if the agent did not get ready. */
  readonly costs: Costs | null;
}

export async function measureNeighbours(
  options: Options,
  progress: (text: string) => void,
): Promise<readonly NeighbourFigures[]> {
  const builds = { this: executable(), ...(options.against !== undefined && { other: options.against }) };
  const figures: NeighbourFigures[] = [];
  for (const row of options.rows?.split(',') ?? Object.keys(ROWS)) {
    const rules = ROWS[row]?.();
    if (rules === undefined) throw new RangeError(`--rows must be among ${Object.keys(ROWS).join(', ')}`);
    for (const [build, file] of Object.entries(builds)) {
      progress(`beside ${row}, ${build} build`);
      figures.push({ row, build, costs: await measureBeside(rules, file, options) });
    }
  }
  return figures;
}

async function measureBeside(
  rules: ForeignRules,
  file: string,
  { tools = 'trixie', short }: Options,
): Promise<Costs | null> {
  const release = DEBIAN_RELEASES.find((each) => each === tools);
  if (release === undefined) throw new RangeError(`--tools must be one of ${DEBIAN_RELEASES.join(', ')}`);
  const api = new StandInApi();
  for (let number = 0; number < NODES; number++) api.put(numberedNode(number));
  await using lab = await Lab.createPlain();
  await using gateway = await ApiGateway.start(api.handle);
  const agent = await createNodeAgent(lab, gateway, file);
  agent.host.useTools(`${agent.host.directory}/tools`);
  writeTools(agent.host.tools, { release });
  const write = (input: string) =>
    agent.host.run(['sh', '-c', `cat | ${rules.tool}`], { input, timeoutMs: LOAD_MS_MAX });
  for (const script of rules.load) await write(script);

  const starting = agent.agent(['--kube-subnet-mgr', '--ip-masq']);
  using memory = sampleMemory(agent);
  const [start] = await Promise.allSettled([starting]);
  if (start.status === 'rejected') return null;
  const { pid } = agent.program;
  const readyCpuMs = Math.round(usageSoFar(pid).cpuMs);

  await measureWork(pid, SETTLE_MS);
  const idle = await measureWork(pid, CHANGE_MS);
  const medianCost = async (change: (turn: number) => Promise<unknown>): Promise<number> => {
    const costs: number[] = [];
    for (let turn = 1; turn <= (short ? 1 : 3); turn++) {
      const { cpuMs, elapsedMs } = await measureWork(pid, CHANGE_MS, () => change(turn));
      costs.push(cpuMs - (idle.cpuMs * elapsedMs) / idle.elapsedMs);
    }
    return Math.round(median(costs));
  };
  return {
    readyCpuMs,
    foreignChangeCpuMs: await medianCost((turn) => write(rules.change(turn))),
    newPodCpuMs: await medianCost((turn) => addPod(agent, turn)),
    newNodeCpuMs: await medianCost((turn) => addNode(api, agent, NODES + turn)),
    peakMb: memory.peakMb(),
  };
}

function sampleMemory(agent: Agent): Disposable & { peakMb(): number } {
  let largestMb = 0;
  const timer = setInterval(() => {
    try {
      largestMb = Math.max(largestMb, residentMb(agent.program.pid));
    } catch {
      // The agent has not started yet, or has exited.
    }
  }, MEMORY_SAMPLE_MS);
  return { peakMb: () => Math.round(largestMb), [Symbol.dispose]: () => clearInterval(timer) };
}

/** Of a process and its children. A child that still has its parent's name has yet to exec, and shares that memory. */
function residentMb(pid: number): number {
  const nameOf = (each: number): string => readFileSync(`/proc/${each}/comm`, 'utf8');
  const isCounted = (each: number): boolean => each === pid || nameOf(each) !== nameOf(pid);
  return sum(readTree(pid, (each) => (isCounted(each) ? memoryMb(each, 'resident') : 0)));
}

export function neighboursTable(figures: readonly NeighbourFigures[]): string {
  return markdownTable(
    ['beside', 'build', 'start, ms', 'their change, ms', 'new pod, ms', 'new Node, ms', 'peak, MB'],
    figures.map(({ row, build, costs }) => [
      row,
      build,
      ...(costs === null ? ['fails', '', '', '', ''] : Object.values(costs).map(String)),
    ]),
  );
}

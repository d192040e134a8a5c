/** Measures what an agent with `--kube-subnet-mgr` costs among 500 and 5,000 Nodes. Figures include its nft and iptables. */
import { setTimeout as delay } from 'node:timers/promises';
import { ApiGateway } from '../support/kubernetes-api/gateway.ts';
import { StandInApi } from '../support/kubernetes-api/stand-in.ts';
import { Lab } from '../support/lab/lab.ts';
import { usageSoFar } from './agent-usage.ts';
import { type MemoryKind, memoryMb } from './memory.ts';
import { addNode, addPod, createNodeAgent, NODES_MAX, numberedNode } from './nodes-lab.ts';
import { measureWork, readTree, type Work } from './process-work.ts';
import { median, round, sum } from './statistics.ts';
import { markdownTable } from './table.ts';

/** Idling lasts for a multiple of the agent's 30 seconds between resyncs. */
const WHOLE = { settleMs: 40_000, idleMs: 60_000, otherChanges: 5 };
const SHORT = { settleMs: 30_000, idleMs: 30_000, otherChanges: 1 };
/** Includes the search for foreign rules that drop packets, which follows a change after up to seven seconds. */
const CHANGE_MS = 8_000;
const NEW_NODES = 7;
const STATUS_UPDATES = 500;

export interface NodeFigures {
  readonly nodes: number;
  readonly readyMs: number;
  readonly readyCpuMs: number;
  readonly idleCpuPercent: number;
  /** CPU times beyond idling. */
  readonly newNodeCpuMs: number;
  readonly statusUpdateCpuMs: number;
  readonly foreignRuleCpuMs: number;
  readonly newPodCpuMs: number;
  /** The agent and the tools that keep running. */
  readonly idleMb: number;
  readonly idlePrivateMb: number;
  readonly peakMb: number;
  readonly unverifiedPaths: number;
}

export async function measureNodes(
  { hosts = '500,5000', short = false }: { readonly hosts?: string; readonly short?: boolean },
  progress: (text: string) => void,
): Promise<readonly NodeFigures[]> {
  const figures: NodeFigures[] = [];
  for (const nodes of hosts.split(',').map(Number)) {
    progress(`${nodes} Nodes`);
    figures.push(await measureCluster(nodes, short ? SHORT : WHOLE));
  }
  return figures;
}

async function measureCluster(nodes: number, plan: typeof WHOLE): Promise<NodeFigures> {
  const nodesMax = NODES_MAX - NEW_NODES;
  if (!(nodes >= 2 && nodes <= nodesMax)) throw new RangeError(`--hosts must be from 2 to ${nodesMax}`);
  const api = new StandInApi();
  for (let number = 0; number < nodes; number++) api.put(numberedNode(number));
  await using lab = await Lab.createPlain();
  await using gateway = await ApiGateway.start(api.handle);
  const agent = await createNodeAgent(lab, gateway);

  const startMs = performance.now();
  await agent.agent(['--kube-subnet-mgr', '--ip-masq']);
  const readyMs = Math.round(performance.now() - startMs);
  const { pid } = agent.program;
  const readyCpuMs = Math.round(usageSoFar(pid).cpuMs);

  await delay(plan.settleMs);
  const idle = await measureWork(pid, plan.idleMs);
  const idleShare = idle.cpuMs / idle.elapsedMs;
  const idleMb = megabytes(pid, 'resident');
  const idlePrivateMb = megabytes(pid, 'private');
  const beyondIdle = ({ cpuMs, elapsedMs }: Work): number => cpuMs - idleShare * elapsedMs;
  const medianCost = async (count: number, change: (place: number) => Promise<unknown>): Promise<number> => {
    const costs: number[] = [];
    for (let place = 0; place < count; place++)
      costs.push(beyondIdle(await measureWork(pid, CHANGE_MS, () => change(place))));
    return Math.round(median(costs));
  };

  const newNodeCpuMs = await medianCost(NEW_NODES, (place) => addNode(api, agent, nodes + place));
  const foreignRuleCpuMs = await medianCost(plan.otherChanges, (place) =>
    agent.host.run(['iptables', '-t', 'nat', '-A', 'OUTPUT', '-d', `10.96.0.${place}`, '-j', 'RETURN']),
  );
  const newPodCpuMs = await medianCost(plan.otherChanges, (place) => addPod(agent, place));
  const updates = await measureWork(pid, 1_000, () => updateStatuses(api, nodes));
  const { peers } = await agent.status();
  return {
    nodes,
    readyMs,
    readyCpuMs,
    idleCpuPercent: round(100 * idleShare),
    newNodeCpuMs,
    statusUpdateCpuMs: round(beyondIdle(updates) / STATUS_UPDATES),
    foreignRuleCpuMs,
    newPodCpuMs,
    idleMb,
    idlePrivateMb,
    peakMb: megabytes(pid, 'peak'),
    unverifiedPaths: peers.filter(({ path }) => path !== 'vxlan').length,
  };
}

/** Each update arrives by itself, as those of real kubelets do. */
async function updateStatuses(api: StandInApi, nodes: number): Promise<void> {
  for (let done = 0; done < STATUS_UPDATES; done++) {
    const conditions = [{ type: 'Ready', status: 'True', reason: `Heartbeat${done}` }];
    api.patch(`node-${done % nodes}`, { status: { conditions } });
    await delay(10);
  }
}

function megabytes(pid: number, kind: MemoryKind): number {
  return Math.round(sum(readTree(pid, (each) => memoryMb(each, kind))));
}

const ROWS: Readonly<Record<string, (figures: NodeFigures) => string>> = {
  'start until ready': ({ readyMs }) => `${round(readyMs / 1_000)} s`,
  'CPU time of the start': ({ readyCpuMs }) => `${round(readyCpuMs / 1_000)} s`,
  'idle, of a core': ({ idleCpuPercent }) => `${idleCpuPercent} %`,
  'idle memory, resident and private': ({ idleMb, idlePrivateMb }) => `${idleMb} MB, ${idlePrivateMb} MB`,
  'peak memory': ({ peakMb }) => `${peakMb} MB`,
  'one more Node': ({ newNodeCpuMs }) => `${newNodeCpuMs} ms`,
  "a Node's status update": ({ statusUpdateCpuMs }) => `${statusUpdateCpuMs} ms`,
  "another program's change to iptables": ({ foreignRuleCpuMs }) => `${foreignRuleCpuMs} ms`,
  "a new pod's interface": ({ newPodCpuMs }) => `${newPodCpuMs} ms`,
  'unverified paths': ({ unverifiedPaths }) => `${unverifiedPaths}`,
};

export function nodesTable(figures: readonly NodeFigures[]): string {
  if (figures.length === 0) return '';
  const rows = Object.entries(ROWS).map(([name, cell]) => [name, ...figures.map(cell)]);
  return markdownTable(['Nodes', ...figures.map(({ nodes }) => `${nodes}`)], rows);
}

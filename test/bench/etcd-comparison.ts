/**
 * Compares the consensus library with etcd: three members of each on one machine, with encryption and synced writes,
 * and the same clients in a separate process. The two are measured in turns, so that other load on the machine affects
 * both.
 */
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { ownCpuMs } from './cpu-time.ts';
import { EtcdCluster } from './etcd.ts';
import { type LoadFigures, medianRun } from './load.ts';
import { memoryMb } from './memory.ts';
import type { RaftPlan } from './raft.ts';
import type { ClientCalls } from './raft-calls.ts';
import { RaftCluster } from './raft-cluster.ts';
import { round } from './statistics.ts';
import { Worker } from './worker.ts';

const IN_FLIGHT = [1, 16, 256] as const;
/**
 * The time for which both sides serve clients before the first measurement, because Node optimises only code that has
 * run often.
 */
const WARM_UP_MS = 8_000;

interface Figures extends LoadFigures {
  /** The CPU time of all three members together for one commit, in microseconds. */
  readonly cpuUsPerCommit: number;
}

export interface Comparison {
  readonly writes: readonly {
    readonly inFlight: number;
    /** The median of our rate divided by etcd's, over pairs of runs that directly follow each other. */
    readonly ratio: number;
    readonly raft: Figures;
    readonly etcd: Figures;
  }[];
  /** The resident memory of each side's largest member, after the load. */
  readonly rssMb: { readonly raft: number; readonly etcd: number };
}

interface Side {
  readonly protocol: 'raft' | 'etcd';
  readonly port: () => Promise<number>;
  readonly pids: () => readonly number[];
}

export async function compareWithEtcd(plan: RaftPlan, progress: (text: string) => void): Promise<Comparison> {
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-bench-'));
  const etcd = await EtcdCluster.start(join(directory, 'etcd'));
  const client = new Worker<ClientCalls>('outside-client');
  try {
    const cluster = await RaftCluster.start(join(directory, 'raft'), plan.nodeArguments);
    const sides: readonly [Side, Side] = [
      {
        protocol: 'raft',
        port: async () => cluster.member(await cluster.leader()).call('serveClients', null),
        pids: () => cluster.members.map(({ pid }) => pid),
      },
      { protocol: 'etcd', port: () => etcd.leaderPort(), pids: () => etcd.pids },
    ];
    progress('Raft and etcd, warming up');
    for (const side of sides) await measure(client, side, { ...plan, warmUpMs: WARM_UP_MS }, 256);
    const writes = [];
    for (const inFlight of IN_FLIGHT) {
      progress(`Raft and etcd, ${inFlight} in flight`);
      const pairs: (readonly [Figures, Figures])[] = [];
      for (let run = 0; run < plan.runs; run++)
        pairs.push([
          await measure(client, sides[0], plan, inFlight),
          await measure(client, sides[1], plan, inFlight),
        ]);
      const ratios = pairs
        .map(([ours, theirs]) => ours.perSecond / theirs.perSecond)
        .toSorted((a, b) => a - b);
      writes.push({
        inFlight,
        ratio: round(ratios[ratios.length >> 1] ?? 0),
        raft: medianRun(pairs.map(([ours]) => ours)),
        etcd: medianRun(pairs.map(([, theirs]) => theirs)),
      });
    }
    const [raftMb = 0, etcdMb = 0] = sides.map(({ pids }) =>
      Math.round(Math.max(...pids().map((pid) => memoryMb(pid, 'resident')))),
    );
    await cluster.stop();
    return { writes, rssMb: { raft: raftMb, etcd: etcdMb } };
  } finally {
    await client.end();
    await etcd.stop();
    await rm(directory, { recursive: true });
  }
}

async function measure(
  client: Worker<ClientCalls>,
  { protocol, port, pids }: Side,
  { warmUpMs, durationMs }: RaftPlan,
  inFlight: number,
): Promise<Figures> {
  const cpuMs = (): number => pids().reduce((sum, pid) => sum + ownCpuMs(pid), 0);
  const options = { protocol, port: await port(), inFlight, warmUpMs, durationMs };
  const before = cpuMs();
  const figures = await client.call('commits', options);
  const commits = (figures.perSecond * (warmUpMs + durationMs)) / 1_000;
  return { ...figures, cpuUsPerCommit: round(((cpuMs() - before) / commits) * 1_000) };
}

/**
 * Turns facts and counters of the agent into the text of `/metrics`. Pure. A value that is not known now has no sample,
 * rather than a zero.
 */

import { PATH_STATES } from '../path/path-selection.ts';
import type { AgentFacts, PeerFacts, RaftFacts } from './agent-facts.ts';
import { exposition, type MetricFamily, type Sample } from './exposition.ts';
import { assess } from './health.ts';
import { METRICS, type MetricDefinition } from './metric-definitions.ts';
import type { NodeRef } from './status.ts';

/** Durations by upper bound in seconds. The last count is for durations above all bounds. */
export interface Distribution {
  readonly bounds: readonly number[];
  readonly counts: readonly number[];
  readonly sumSeconds: number;
}

/** How often something was done, and how long that took altogether. */
export interface Effort {
  readonly count: number;
  readonly seconds: number;
}

interface Bytes {
  readonly sentBytes: number;
  readonly receivedBytes: number;
}

export interface RaftMetrics {
  readonly lastIndex: number;
  readonly leaderChanges: number;
  readonly proposals: number;
  readonly commits: Distribution;
  readonly writes: Distribution;
  readonly snapshotsMade: number;
  readonly snapshotsInstalled: number;
  readonly traffic: Readonly<Record<'datagram' | 'stream', Bytes>>;
  /** Entries that each follower does not have yet; empty on a host that is not the leader. */
  readonly lag: readonly { readonly node: NodeRef; readonly entries: number }[];
}

export interface ClusterMetrics {
  readonly members: number;
  readonly leases: Readonly<Record<'active' | 'absent' | 'draining', number>>;
  readonly free: readonly { readonly family: 'ipv4' | 'ipv6'; readonly subnets: number }[];
}

export interface ProcessMetrics {
  readonly nodeVersion: string;
  readonly cpuSeconds: number;
  readonly residentBytes: number;
  readonly heapBytes: number;
  readonly openFiles: number;
  readonly startedAtSeconds: number;
  readonly busySeconds: number;
}

export interface MetricFacts {
  readonly agent: AgentFacts;
  readonly raft: RaftMetrics | null;
  readonly cluster: ClusterMetrics | null;
  /** The age of the last backup; null before the first one since the agent started. */
  readonly backupAgeSeconds: number | null;
  readonly pathSwitches: number;
  readonly probes: Readonly<Record<string, { readonly sent: number; readonly answered: number }>>;
  readonly passes: Effort;
  readonly repairs: ReadonlyMap<string, number>;
  readonly firewall: Effort & { readonly repairs: number };
  readonly questions: { readonly answered: number; readonly passedOn: number };
  readonly process: ProcessMetrics;
}

const RAFT_ROLES = ['leader', 'follower', 'candidate', 'learner'];

export function metricsText(facts: MetricFacts): string {
  return exposition([
    ...agentFamilies(facts),
    ...raftFamilies(facts.agent.raft, facts.raft),
    ...clusterFamilies(facts),
    ...pathFamilies(facts),
    ...kernelFamilies(facts),
    ...processFamilies(facts.process),
  ]);
}

function agentFamilies({ agent, process }: MetricFacts): readonly MetricFamily[] {
  const problems = new Map<string, { labels: Record<string, string>; value: number }>();
  for (const { code, severity } of assess(agent).problems) {
    const sample = problems.get(`${code} ${severity}`) ?? { labels: { code, severity }, value: 0 };
    sample.value += 1;
    problems.set(`${code} ${severity}`, sample);
  }
  return [
    family(METRICS.buildInfo, {
      labels: { version: agent.version, node_version: process.nodeVersion },
      value: 1,
    }),
    one(METRICS.ready, agent.ready ? 1 : 0),
    family(METRICS.problems, ...problems.values()),
  ];
}

function raftFamilies(facts: RaftFacts | null, raft: RaftMetrics | null): readonly MetricFamily[] {
  if (facts === null || raft === null) return [one(METRICS.raftRunning, 0)];
  return [
    one(METRICS.raftRunning, 1),
    family(METRICS.raftRole, ...oneOf('role', RAFT_ROLES, facts.role)),
    one(METRICS.raftHasLeader, facts.leader === null ? 0 : 1),
    one(METRICS.raftStale, facts.staleMs / 1000),
    one(METRICS.raftTerm, facts.term),
    one(METRICS.raftLast, raft.lastIndex),
    one(METRICS.raftCommit, facts.commitIndex),
    one(METRICS.raftApplied, facts.appliedIndex),
    family(METRICS.raftMembers, ...counts('role', { voter: facts.voters, learner: facts.learners })),
    one(METRICS.raftMissing, facts.missingVoters.length),
    family(
      METRICS.raftPeerLag,
      ...raft.lag.map(({ node, entries }) => ({ labels: peerLabels(node), value: entries })),
    ),
    one(METRICS.raftLeaderChanges, raft.leaderChanges),
    one(METRICS.raftProposals, raft.proposals),
    histogram(METRICS.raftCommits, raft.commits),
    histogram(METRICS.raftWrites, raft.writes),
    family(
      METRICS.raftSnapshots,
      ...counts('origin', { own: raft.snapshotsMade, leader: raft.snapshotsInstalled }),
    ),
    family(
      METRICS.raftBytes,
      ...Object.entries(raft.traffic).flatMap(([channel, { sentBytes, receivedBytes }]) => [
        { labels: { channel, direction: 'sent' }, value: sentBytes },
        { labels: { channel, direction: 'received' }, value: receivedBytes },
      ]),
    ),
  ];
}

function clusterFamilies({ agent, cluster, backupAgeSeconds }: MetricFacts): readonly MetricFamily[] {
  const own = [
    one(METRICS.leaseHeld, agent.lease === null ? 0 : 1),
    ...(backupAgeSeconds === null ? [] : [one(METRICS.backupAge, backupAgeSeconds)]),
  ];
  if (cluster === null) return own;
  return [
    one(METRICS.members, cluster.members),
    family(METRICS.leases, ...counts('state', cluster.leases)),
    family(
      METRICS.free,
      ...cluster.free.map(({ family: name, subnets }) => ({ labels: { family: name }, value: subnets })),
    ),
    ...own,
  ];
}

function pathFamilies({ agent: { peers }, pathSwitches, probes }: MetricFacts): readonly MetricFamily[] {
  const number = (state: string): number => peers.filter(({ path }) => path === state).length;
  return [
    family(METRICS.paths, ...PATH_STATES.map((state) => ({ labels: { state }, value: number(state) }))),
    family(
      METRICS.pathState,
      ...peers.flatMap((peer) =>
        oneOf('state', PATH_STATES, peer.path).map(({ labels, value }) => ({
          labels: { ...peerLabels(peer), ...labels },
          value,
        })),
      ),
    ),
    family(METRICS.pathRtt, ...ofPeers(peers, ({ rttMs }) => (rttMs === null ? null : rttMs / 1000))),
    family(METRICS.pathLoss, ...ofPeers(peers, ({ loss }) => loss)),
    one(METRICS.pathSwitches, pathSwitches),
    family(
      METRICS.probesSent,
      ...Object.entries(probes).map(([path, { sent }]) => ({ labels: { path }, value: sent })),
    ),
    family(
      METRICS.probesAnswered,
      ...Object.entries(probes).map(([path, { answered }]) => ({ labels: { path }, value: answered })),
    ),
  ];
}

function kernelFamilies({
  agent,
  passes,
  repairs,
  firewall,
  questions,
}: MetricFacts): readonly MetricFamily[] {
  const { desired, installed, foreign } = agent.routes;
  return [
    family(METRICS.routes, ...counts('state', { desired, installed, foreign })),
    effort(METRICS.passes, passes),
    family(METRICS.repairs, ...[...repairs].map(([operation, value]) => ({ labels: { operation }, value }))),
    effort(METRICS.firewallPasses, firewall),
    one(METRICS.firewallRepairs, firewall.repairs),
    family(
      METRICS.questions,
      ...counts('result', { answered: questions.answered, 'passed-on': questions.passedOn }),
    ),
  ];
}

function processFamilies(process: ProcessMetrics): readonly MetricFamily[] {
  return [
    one(METRICS.cpu, process.cpuSeconds),
    one(METRICS.memory, process.residentBytes),
    one(METRICS.files, process.openFiles),
    one(METRICS.start, process.startedAtSeconds),
    one(METRICS.heap, process.heapBytes),
    one(METRICS.busy, process.busySeconds),
  ];
}

function family(definition: MetricDefinition, ...samples: readonly Sample[]): MetricFamily {
  return { definition, samples };
}

function one(definition: MetricDefinition, value: number): MetricFamily {
  return { definition, samples: [{ labels: {}, value }] };
}

function counts(label: string, values: Readonly<Record<string, number>>): readonly Sample[] {
  return Object.entries(values).map(([name, value]) => ({ labels: { [label]: name }, value }));
}

/** One sample for each name: 1 for `is`, 0 for the others. */
function oneOf(label: string, names: readonly string[], is: string): readonly Sample[] {
  return names.map((name) => ({ labels: { [label]: name }, value: name === is ? 1 : 0 }));
}

/** The labels of a peer. The id is among them, because two hosts may have the same name. */
function peerLabels({ id, name }: NodeRef): Readonly<Record<string, string>> {
  return { node: id, peer: name };
}

function ofPeers(peers: readonly PeerFacts[], read: (peer: PeerFacts) => number | null): readonly Sample[] {
  return peers.flatMap((peer) => {
    const value = read(peer);
    return value === null ? [] : [{ labels: peerLabels(peer), value }];
  });
}

function effort(definition: MetricDefinition, { count, seconds }: Effort): MetricFamily {
  return {
    definition,
    samples: [
      { suffix: '_sum', labels: {}, value: seconds },
      { suffix: '_count', labels: {}, value: count },
    ],
  };
}

function histogram(definition: MetricDefinition, distribution: Distribution): MetricFamily {
  const { bounds, counts: perBound, sumSeconds } = distribution;
  const buckets: Sample[] = [];
  let count = 0;
  for (const [place, inBucket] of perBound.entries()) {
    count += inBucket;
    const le = bounds[place];
    const labels = { le: le === undefined ? '+Inf' : String(le) };
    buckets.push({ suffix: '_bucket', labels, value: count });
  }
  return {
    definition,
    samples: [
      ...buckets,
      { suffix: '_sum', labels: {}, value: sumSeconds },
      { suffix: '_count', labels: {}, value: count },
    ],
  };
}

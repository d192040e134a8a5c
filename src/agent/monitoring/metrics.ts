/**
 * Turns the state and counters of the agent into the text of `/metrics`, in Prometheus' format 0.0.4. Pure. A value that
 * is not known now has no sample, rather than a zero.
 */
import { LOCAL_NETWORK_STATES } from '../../api/networks.ts';
import { relayInUse } from '../../api/relayed.ts';
import { type NodeRef, PATH_STATES, RAFT_ROLES } from '../../api/status.ts';
import type { AgentState } from '../../diagnose/status/agent-state.ts';
import { assess, votersInMaintenance } from '../../diagnose/status/health.ts';
import type { ConntrackUsage } from '../../linux/proc/conntrack-usage.ts';
import type { DiskSpace } from './disk-space.ts';
import { METRICS, type MetricDefinition } from './metric-definitions.ts';

/** Counts of durations by upper bound in seconds. The last count is for durations above all bounds. */
interface Histogram {
  readonly bounds: readonly number[];
  readonly counts: readonly number[];
  readonly sumSeconds: number;
}

/** How often something was done, and how long that took altogether. */
interface Summary {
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
  readonly commits: Histogram;
  readonly writes: Histogram;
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

export interface MetricInputs {
  readonly agent: AgentState;
  readonly raft: RaftMetrics | null;
  readonly cluster: ClusterMetrics | null;
  /** The age of the last backup; null before the first one since the agent started. */
  readonly backupAgeSeconds: number | null;
  readonly dockerHasSubnet: boolean | null;
  readonly disk: DiskSpace | null;
  readonly certificate: { readonly expiresAtSeconds: number; readonly overdueSeconds: number } | null;
  readonly pathSwitches: number;
  readonly probes: Readonly<Record<string, { readonly sent: number; readonly answered: number }>>;
  readonly passes: Summary;
  readonly repairs: ReadonlyMap<string, number>;
  readonly firewall: Summary & { readonly repairs: number };
  readonly conntrack: ConntrackUsage | null;
  readonly shortcutConnections?: number | undefined;
  readonly questions: { readonly answered: number; readonly passedOn: number };
  readonly process: ProcessMetrics;
}

/** One time series: its label values, in the order of the metric's definition, followed by its value. */
type Series = readonly [...labels: string[], value: number | null];
/** The current value or values of a metric; null or undefined if unknown. A metric with labels is a list of series. */
type Reading = number | boolean | null | undefined | readonly Series[] | Histogram | Summary;
type MetricKey = keyof typeof METRICS;

export function metricsText(inputs: MetricInputs): string {
  const readings = new Map(Object.entries(readingsOf(inputs)));
  return Object.entries(METRICS)
    .flatMap(([key, definition]) => {
      const { name, kind, help } = definition;
      const samples = sampleLines(definition, readings.get(key));
      return samples.length === 0
        ? []
        : [`# HELP ${name} ${escapeText(help)}`, `# TYPE ${name} ${kind}`, ...samples];
    })
    .map((line) => `${line}\n`)
    .join('');
}

function readingsOf(inputs: MetricInputs): Readonly<Record<MetricKey, Reading>> {
  const { agent, raft: counters, cluster, probes, firewall, questions, process } = inputs;
  const { raft, peers, routes } = agent;
  return {
    buildInfo: [[agent.version, process.nodeVersion, 1]],
    ready: agent.ready,
    problems: problemCounts(agent),
    networks: LOCAL_NETWORK_STATES.map((state) => [
      state,
      agent.networks?.filter((one) => one.state === state).length ?? 0,
    ]),

    dockerHasSubnet: inputs.dockerHasSubnet,
    diskFree: inputs.disk?.freeBytes,
    diskSize: inputs.disk?.sizeBytes,
    certificateExpiry: inputs.certificate?.expiresAtSeconds,
    certificateOverdue: inputs.certificate?.overdueSeconds,

    raftRunning: agent.kubernetes ? null : raft !== null,
    diskStalled: agent.problems.some(({ code }) => code === 'disk-stalled'),
    raftRole: raft && RAFT_ROLES.map((role) => [role, Number(role === raft.role)]),
    raftHasLeader: raft && raft.leader !== null,
    raftStale: raft && raft.staleMs / 1000,
    raftTerm: raft?.term,
    raftLast: counters?.lastIndex,
    raftCommit: raft?.commitIndex,
    raftApplied: raft?.appliedIndex,
    raftMembers: raft && Object.entries({ voter: raft.voters, learner: raft.learners }),
    raftMissing: raft?.missingVoters.length,
    raftTolerance: agent.voting?.failureTolerance,
    raftMaintenance: raft && votersInMaintenance(agent).length,
    raftPeerLag: counters?.lag.map(({ node, entries }) => [node.id, node.name, entries]),
    raftLeaderChanges: counters?.leaderChanges,
    raftProposals: counters?.proposals,
    raftCommits: counters?.commits,
    raftWrites: counters?.writes,
    raftSnapshots:
      counters && Object.entries({ own: counters.snapshotsMade, leader: counters.snapshotsInstalled }),
    raftBytes: Object.entries(counters?.traffic ?? {}).flatMap(([channel, bytes]): Series[] => [
      [channel, 'sent', bytes.sentBytes],
      [channel, 'received', bytes.receivedBytes],
    ]),

    members: cluster?.members ?? agent.kubernetes?.nodes,
    leases: cluster && Object.entries(cluster.leases),
    free: cluster?.free.map(({ family, subnets }) => [family, subnets]),
    drained: [[agent.node.id, Number(agent.node.drained === true)]],
    peerGone: peers.filter(({ gone }) => gone).map(({ id, name }) => [id, name, 1]),
    peerDrained: peers.filter(({ drained }) => drained).map(({ id, name }) => [id, name, 1]),
    leaseHeld: agent.lease !== null,
    backupAge: inputs.backupAgeSeconds,

    paths: PATH_STATES.map((state) => [state, peers.filter(({ path }) => path === state).length]),
    pathState: peers.flatMap(({ id, name, path }) =>
      PATH_STATES.map((state): Series => [id, name, state, Number(state === path)]),
    ),
    peerUnreachable: peers
      .filter(({ fault, removed }) => fault !== null && !removed)
      .map(({ id, name }) => [id, name, 1]),
    pathRtt: peers.map(({ id, name, rttMs }) => [id, name, rttMs === null ? null : rttMs / 1000]),
    pathLoss: peers.map(({ id, name, loss }) => [id, name, loss]),
    pathRelay: peers.flatMap((peer): Series[] => {
      const relay = relayInUse(peer);
      return relay === null ? [] : [[peer.id, peer.name, relay, 1]];
    }),
    peerBehindNat: peers.filter(({ behindNat }) => behindNat).map(({ id, name }) => [id, name, 1]),
    relayedBytes: agent.relayedBytes,
    pathSwitches: inputs.pathSwitches,
    probesSent: Object.entries(probes).map(([path, { sent }]) => [path, sent]),
    probesAnswered: Object.entries(probes).map(([path, { answered }]) => [path, answered]),

    routes: (['desired', 'installed', 'foreign'] as const).map((state) => [state, routes[state]]),
    passes: inputs.passes,
    repairs: [...inputs.repairs],
    firewallPasses: firewall,
    firewallRepairs: firewall.repairs,
    portServed: agent.ports
      ?.filter(({ state }) => state !== 'target' && state !== 'unknown')
      .map(({ port, state }): Series => [port, Number(state === 'served')]),
    conntrackEntries: inputs.conntrack?.entries,
    conntrackLimit: inputs.conntrack?.limit,
    fastPathPackets:
      agent.fastPath &&
      Object.entries({ fast: agent.fastPath.fastPackets, ordinary: agent.fastPath.ordinaryPackets }),
    shortcutRunning: agent.shortcut?.running,
    shortcutConnections: inputs.shortcutConnections,
    questions: Object.entries({ answered: questions.answered, 'passed-on': questions.passedOn }),

    cpu: process.cpuSeconds,
    memory: process.residentBytes,
    files: process.openFiles,
    start: process.startedAtSeconds,
    heap: process.heapBytes,
    busy: process.busySeconds,
  };
}

function problemCounts(agent: AgentState): readonly Series[] {
  const counts = new Map<string, [code: string, severity: string, count: number]>();
  for (const { code, severity } of assess(agent).problems) {
    const key = `${code} ${severity}`;
    counts.set(key, [code, severity, (counts.get(key)?.[2] ?? 0) + 1]);
  }
  return [...counts.values()];
}

function sampleLines({ name, labels }: MetricDefinition, reading: Reading): readonly string[] {
  if (reading === null || reading === undefined) return [];
  if (typeof reading !== 'object') return [`${name} ${Number(reading)}`];
  if ('seconds' in reading) return [`${name}_sum ${reading.seconds}`, `${name}_count ${reading.count}`];
  if ('bounds' in reading) return histogramLines(name, reading);
  return reading.flatMap((series) => {
    const pairs = labels.map(
      (label, i) => `${label}="${escapeText(String(series[i])).replaceAll('"', '\\"')}"`,
    );
    return series.at(-1) === null ? [] : `${name}{${pairs.join(',')}} ${series.at(-1)}`;
  });
}

/** The lines of a histogram. Prometheus' buckets are cumulative: each one counts all durations up to its bound. */
function histogramLines(name: string, { bounds, counts, sumSeconds }: Histogram): readonly string[] {
  let total = 0;
  const buckets = counts.map((count, i) => {
    total += count;
    return `${name}_bucket{le="${bounds[i] ?? '+Inf'}"} ${total}`;
  });
  return [...buckets, `${name}_sum ${sumSeconds}`, `${name}_count ${total}`];
}

function escapeText(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n');
}

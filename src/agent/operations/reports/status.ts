/**
 * `status` and `routes`: collects the state of a running agent's parts into AgentState, from which src/diagnose/status makes
 * status, health and metrics. Only reads, and keeps nothing between two calls.
 */

import type { RouteEntry } from '../../../api/answers.ts';
import type { PathKind } from '../../../api/path-kinds.ts';
import { inTermsOf, problem } from '../../../api/problems/catalogue.ts';
import type { LeaseStatus, NodeStatus, Problem, Status } from '../../../api/status.ts';
import type { PathsToPeer } from '../../../api/why.ts';
import type { Replica } from '../../../cluster/replica/replica.ts';
import { awaitedAddress } from '../../../cluster/state/leases/flannel-host.ts';
import { type Lease, subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { isGone } from '../../../cluster/state/members/member.ts';
import type { NodeId } from '../../../cluster/state/members/node-id.ts';
import { memberByReplica } from '../../../cluster/state/state.ts';
import { formatAddress } from '../../../config/user-input.ts';
import { containerMtu } from '../../../dataplane/mtu.ts';
import {
  type DetailedPath,
  hasNeverResponded,
  isDirectPossible,
} from '../../../dataplane/paths/peer-paths.ts';
import { tunnelOf } from '../../../dataplane/tunnels/tunnel-of.ts';
import { isTrafficExposed } from '../../../diagnose/peers/exposure.ts';
import type { AgentPeerState, AgentRaftState, AgentState } from '../../../diagnose/status/agent-state.ts';
import { buildStatus, isReached, type WaitTarget } from '../../../diagnose/status/health.ts';
import { deadline } from '../../../lib/deadline.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import type { Cidr } from '../../../lib/net/cidr.ts';
import { pause } from '../../../lib/poll.ts';
import { programVersion } from '../../../lib/version.ts';
import type { ClusterMember } from '../../cluster/cluster-member.ts';
import type { HostNetwork } from '../../network/host-network.ts';
import { votingState } from '../cluster/voting.ts';
import {
  type AgentParts,
  type CoreParts,
  type DeadSubnet,
  nodeRef,
  type RunningAgent,
  wallClock,
} from '../operation.ts';
import { networkStatuses } from '../queries/network-queries.ts';
import { mtuStalls } from './mtu-stalls.ts';

/** The pause between two checks of the condition of `status --wait`. */
const POLL_MS = 20;
/** How many unreachable peers one `status` examines, and how long it waits for that. */
const EXAMINED_MAX = 4;
const EXAMINATION_WAIT_MS = 1_000;
/** How long a learner may be disconnected before that is reported, so that a restart is not. */
const LEARNER_GRACE_MS = 10_000;
/** How long the leader may take to find an ephemeral host gone after its path has failed. Its sessions must time out first. */
const EPHEMERAL_GRACE_MS = 25_000;

/** The status, after a brief examination of the peers to which no path works. */
export async function examinedStatus(agent: RunningAgent): Promise<Status> {
  const { dataPlane } = agent.network;
  const { outages } = agent;
  const { detailed } = dataPlane.paths;
  const { connectedReplica: replica } = agent.cluster;
  const inService = (dataPlane.snapshot?.peers ?? []).filter(
    ({ nodeId }) => !isDrained(replica, nodeId) && !isGone(replica?.state?.members.get(nodeId)),
  );
  const dead = inService.flatMap((lease) => deadSubnet(agent.network, detailed, lease) ?? []);
  const signal = deadline(EXAMINATION_WAIT_MS);
  const [voting, stalls] = await Promise.all([
    votingState(agent.cluster.replica),
    mtuStalls(agent),
    ...dead.slice(0, EXAMINED_MAX).map((each) => outages.examine(each, signal)),
  ]);
  const state = agentState(agent);
  return buildStatus({ ...state, voting, problems: [...state.problems, ...stalls] });
}

export function agentState(agent: RunningAgent): AgentState {
  const { dataPlane, watcher } = agent.network;
  const { replica, membership } = agent.cluster;
  const config = dataPlane.snapshot?.config;
  const [node, peers] = [nodeStatus(agent), peerStates(agent)];
  const { stats } = dataPlane.reconciler;
  const { relayedBytes, fastPath } = dataPlane;
  const ports = agent.extras.read('forwarder', ({ statuses }) => statuses) ?? [];
  return {
    version: programVersion(),
    clusterId: membership.clusterId,
    node,
    raft: replica === null ? null : raftState(replica),
    lease: leaseStatus(agent),
    encryption: dataPlane.snapshot === null ? null : (dataPlane.snapshot.config.Encryption ?? 'none'),
    ready: dataPlane.ready,
    ...(fastPath !== null && { fastPath }),
    ...(dataPlane.snapshot?.networks && { networks: networkStatuses(agent) }),
    ...(ports.length > 0 && { ports }),
    routes: {
      desired: stats.desired,
      installed: stats.installed,
      missing: stats.missing,
      repaired: stats.repaired,
      foreign: stats.foreign.length,
    },
    linkMtu: watcher.selection?.host.mtu ?? null,
    isTrafficExposed: config !== undefined && isTrafficExposed(config, watcher.link, node, peers),
    ...(relayedBytes !== null && { relayedBytes }),
    peers,
    problems: [
      ...agentProblems(agent),
      ...peerDiskProblems(agent.cluster.connectedReplica),
      ...massLossProblems(agent.cluster.connectedReplica),
    ],
  };
}

export function agentProblems(agent: AgentParts): readonly Problem[] {
  const all = [...agent.cluster.problems, ...agent.extras.problems(), ...agent.network.problems];
  const { runtime } = agent.extras.engine;
  return all.map((each) => inTermsOf(runtime, each));
}

export function nodeStatus(agent: CoreParts): NodeStatus {
  const { options, watcher, dataPlane, nodeId } = agent.network;
  const { selection } = watcher;
  const leased = dataPlane.snapshot?.own?.attributes;
  // Behind NAT the interface does not have the public address.
  const announced = leased?.behindNat ? leased : selection;
  return {
    id: nodeId,
    name: options.name,
    publicIp: announced?.publicIp ?? null,
    publicIpv6: announced?.publicIpv6 ?? selection?.publicIpv6 ?? null,
    ...(leased?.behindNat && { behindNat: true }),
    iface: selection?.host.iface ?? null,
    ...(isDrained(agent.cluster.connectedReplica, nodeId) && { drained: true }),
  };
}

function isDrained(replica: Replica | null, host: NodeId): boolean {
  return replica?.state?.members.get(host)?.drained === true;
}

export function leaseStatus(agent: CoreParts): LeaseStatus | null {
  const { dataPlane, watcher } = agent.network;
  const { replica } = agent.cluster;
  const { snapshot } = dataPlane;
  const linkMtu = watcher.selection?.host.mtu ?? snapshot?.own?.attributes.linkMtu;
  if (snapshot === null || snapshot.own === null || linkMtu === undefined) return null;
  const { subnet, ipv6Subnet, expiresAt } = snapshot.own;
  return {
    subnet,
    ipv6Subnet,
    mtu: containerMtu(snapshot.config, linkMtu),
    expiresAt: replica === null ? null : wallClock(expiresAt, replica.clusterTime),
  };
}

function raftState(replica: Replica): AgentRaftState {
  const { role, term, commit, applied, leader, configuration } = replica.raft;
  const leading =
    leader === null || replica.state === null ? undefined : memberByReplica(replica.state, leader);
  return {
    role,
    term,
    commitIndex: commit,
    appliedIndex: applied,
    leader: leading === undefined ? null : { id: leading.nodeId, name: leading.name },
    voters: configuration.voters.length,
    learners: configuration.learners.length,
    missingVoters: replica.missingVoters(),
    udpBlocked: replica.sessions.udpBlocked(),
    staleMs: replica.staleMs(),
  };
}

function peerStates(agent: RunningAgent): readonly AgentPeerState[] {
  const { dataPlane } = agent.network;
  const { peers = [], config, own = null } = dataPlane.snapshot ?? {};
  const paths = dataPlane.paths.detailed;
  const disconnected = disconnectedLearners(agent.cluster.replica);
  const current = peers.map((lease) => peerState(agent, paths, lease, disconnected.get(lease.nodeId)));
  // All paths show as `unproven` with the alloc backend, where other programs make the routes, and on a host without a
  // subnet, which probes no paths.
  return config?.Backend.Type === 'alloc' || own === null
    ? current.map((state) => ({ ...state, path: 'unproven' }))
    : current;
}

/** The learners that this voter is not connected to, with the milliseconds since their last message. */
function disconnectedLearners(replica: Replica | null): ReadonlyMap<string, number> {
  if (replica === null) return new Map();
  const { learners } = replica.raft.configuration;
  return new Map(
    replica.peers().flatMap(({ replica: id, connected, lastHeardMs }) => {
      const member = connected || !learners.includes(id) ? undefined : memberByReplica(replica.state, id);
      return member === undefined ? [] : [[member.nodeId, lastHeardMs ?? Number.POSITIVE_INFINITY] as const];
    }),
  );
}

/** A subnet of the peer whose paths are down or have never worked; null if there is none. */
function deadSubnet(
  network: HostNetwork,
  paths: ReadonlyMap<Cidr, DetailedPath>,
  lease: Lease,
): DeadSubnet | null {
  const { config, own = null } = network.dataPlane.snapshot ?? {};
  if (config?.Backend.Type === 'alloc' || own === null) return null;
  for (const subnet of subnetsOf(lease)) {
    const path = paths.get(subnet);
    // A host that still runs flannel never replies to probes.
    if (
      path?.state === 'down' ||
      (path !== undefined && hasNeverResponded(path) && awaitedAddress(lease) === null)
    )
      return { lease, subnet, paths: pathsToPeer(network, lease, path) };
  }
  return null;
}

function peerState(
  agent: RunningAgent,
  paths: ReadonlyMap<Cidr, DetailedPath>,
  lease: Lease,
  disconnectedMs = 0,
): AgentPeerState {
  const { dataPlane } = agent.network;
  const { connectedReplica: replica } = agent.cluster;
  const { outages } = agent;
  const subnets = subnetsOf(lease);
  // A peer with two subnets is described by its IPv4 path, unless only its IPv6 path is down.
  const known = subnets.map((subnet) => paths.get(subnet)).filter((one) => one !== undefined);
  const path = known.find(({ state }) => state === 'down') ?? known[0];
  const used = path === undefined || path.kind === null ? null : path.byKind[path.kind];
  const family = path === known[0] ? '' : ' (in IPv6 only)';
  const awaited = awaitedAddress(lease);
  const dead = deadSubnet(agent.network, paths, lease);
  const member = replica?.state?.members.get(lease.nodeId);
  const pathAgeMs = Date.now() - (path?.since.getTime() ?? 0);
  const mayBeGone = member?.ephemeral !== undefined && pathAgeMs < EPHEMERAL_GRACE_MS;
  const isMember = replica === null || replica.state === null || replica.state.members.has(lease.nodeId);
  return {
    id: lease.nodeId,
    name: replica === null && awaited !== null ? awaited : nodeRef(replica, lease.nodeId).name,
    publicIp: lease.attributes.publicIp,
    publicIpv6: lease.attributes.publicIpv6,
    ...(lease.attributes.behindNat && { behindNat: true }),
    ...(isDrained(replica, lease.nodeId) && { drained: true }),
    ...(member?.ephemeral && { ephemeral: true }),
    ...(isGone(member) && { gone: true }),
    subnet: lease.subnet,
    ipv6Subnet: lease.ipv6Subnet,
    path: path?.state ?? 'down',
    directPossible: path !== undefined && isDirectPossible(path),
    fault: dead === null || mayBeGone ? null : outages.diagnose(dead),
    // A peer that is new to this process has had no time to connect.
    isLearnerMissing: Math.min(disconnectedMs, pathAgeMs) > LEARNER_GRACE_MS,
    installed: subnets.every((subnet) => dataPlane.reconciler.isInstalled(subnet)),
    removed: !isMember && awaited === null,
    since: path?.since.toISOString() ?? null,
    rttMs: used?.rttMs ?? null,
    loss: used?.loss ?? null,
    mtu: path === undefined || path.kind === null ? null : (path.mtus[path.kind] ?? null),
    reason: path?.reason == null ? null : path.reason + family,
    ...(path === undefined ? { direct: null, vxlan: null } : pathStatuses(agent.network, lease, path)),
  };
}

export function pathsToPeer(network: HostNetwork, lease: Lease, path: DetailedPath): PathsToPeer {
  const { state, reason, kind, mtus } = path;
  const mtu = kind === null ? null : (mtus[kind] ?? null);
  return { path: state, reason, mtu, ...pathStatuses(network, lease, path) };
}

/** The status of each path to the host of a lease, as the fields of `status --json`. */
function pathStatuses(
  { dataPlane: { snapshot, endpoints }, nameOf }: HostNetwork,
  lease: Lease,
  { byKind }: DetailedPath,
): Pick<PathsToPeer, PathKind> {
  const tunnel = snapshot && tunnelOf(snapshot.config);
  const path = tunnel && byKind[tunnel.kind];
  const { vxlan = byKind.vxlan ?? null, wireguard } = tunnel && path ? tunnel.statusFields(lease, path) : {};
  const used = endpoints.of(lease);
  const endpoint = used && {
    endpoint: formatAddress(used.endpoint.ip, used.endpoint.port),
    via: used.kind,
    relay: used.relay && nameOf(used.relay.nodeId),
  };
  return {
    direct: byKind.direct ?? null,
    vxlan,
    ...(wireguard && { wireguard: { ...wireguard, ...endpoint } }),
  };
}

function massLossProblems(replica: Replica | null): readonly Problem[] {
  const members = [...(replica?.state?.members.values() ?? [])];
  const names = members.filter(({ ephemeral }) => ephemeral?.inMassLoss).map(({ name }) => name);
  return names.length === 0 ? [] : [problem('ephemeral-hosts-vanished', { names })];
}

function peerDiskProblems(replica: Replica | null): readonly Problem[] {
  if (replica === null) return [];
  return replica.peers().flatMap(({ replica: id, halted: reason }) => {
    if (reason === undefined) return [];
    const isVoter = replica.isVoter(id);
    return problem('peer-disk-unwritable', { name: replica.nameOf(id), reason, isVoter });
  });
}

/** `status --wait`: resolves with the status once the target is reached. Throws TsflannelError when the signal aborts. */
export async function waitFor(agent: RunningAgent, target: WaitTarget, signal: AbortSignal): Promise<Status> {
  for (;;) {
    const current = agentState(agent);
    // Docker waits for the lease and then reads subnet.env, so that file has to be there.
    const hasFile = target !== 'lease' || agent.network.dataPlane.subnetFileWritten;
    const isProven = target !== 'quorum' || (await provesQuorum(agent.cluster, signal));
    if (hasFile && isProven && isReached(target, current))
      return buildStatus({ ...current, voting: await votingState(agent.cluster.replica) });
    if (signal.aborted) throw new TsflannelError(notReached(agent, target));
    await pause(POLL_MS, signal);
  }
}

/**
 * True if a quorum answers now. Checking the Raft role would not be enough: a leader that is cut off still believes for
 * a while that it is the leader.
 */
async function provesQuorum({ replica }: ClusterMember, signal: AbortSignal): Promise<boolean> {
  if (replica === null) return false;
  return await replica.readBarrier(signal).then(
    () => true,
    (error: unknown) => {
      if (!(error instanceof TsflannelError)) throw error;
      return false;
    },
  );
}

/** The refusal when `status --wait` times out. Names the agent's failure, if that is known. */
function notReached(agent: CoreParts, target: WaitTarget): UserError {
  const { replica, problems } = agent.cluster;
  const { watcher, dataPlane } = agent.network;
  if (replica !== null && (target === 'quorum' || replica.raft.leader === null)) return replica.noQuorum();
  const fault = [...(replica === null ? problems : []), ...dataPlane.problems].find(
    ({ severity }) => severity === 'error',
  );
  return (
    watcher.refusal ??
    userError(
      'not-reached',
      EXIT.timeout,
      'Timed out waiting for the agent to reach the state ' +
        `"${target}"${fault === undefined ? '.' : `: ${fault.text}`}`,
      fault?.fix ?? 'Check "tsflannel status", or wait longer with --timeout.',
    )
  );
}

/** `routes`: our routes as they are in the kernel now, each with the name of the host that it leads to. */
export async function listRoutes({ dataPlane, nameOf }: HostNetwork): Promise<readonly RouteEntry[]> {
  const peers = dataPlane.snapshot?.peers ?? [];
  const names = new Map<string, string>(
    peers.flatMap((peer) => subnetsOf(peer).map((subnet) => [subnet, nameOf(peer.nodeId)])),
  );
  return (await dataPlane.routes()).map((route) => ({ ...route, peer: names.get(route.dst) ?? null }));
}

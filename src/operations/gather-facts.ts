/**
 * Collects what the parts of a running agent know into AgentFacts, the record from which status, health and metrics are
 * made. Only reads, and keeps nothing between two calls.
 */

import type { Membership } from '../cluster/cluster-file.ts';
import type { Replica } from '../cluster/replica.ts';
import type { WireguardKeys } from '../cluster/wireguard-keys.ts';
import type { AgentOptions } from '../config/agent-options.ts';
import { formatAddress } from '../config/user-input.ts';
import { containerMtu } from '../dataplane/backend.ts';
import type { DataPlane } from '../dataplane/data-plane.ts';
import { type DetailedPath, isDirectPossible, isSilent } from '../dataplane/peer-paths.ts';
import { wireguardPeer } from '../dataplane/wireguard.ts';
import type { InterfaceWatcher } from '../host/interface-watcher.ts';
import type { NameService } from '../names/name-service.ts';
import type { Cidr } from '../net/cidr.ts';
import type { Family } from '../net/ip.ts';
import type { NetlinkKernel } from '../netlink/kernel.ts';
import type { AgentFacts, PeerFacts, RaftFacts } from '../observe/agent-facts.ts';
import type {
  LeaseStatus,
  NodeRef,
  NodeStatus,
  PathStatus,
  Problem,
  WireguardStatus,
} from '../observe/status.ts';
import { programVersion } from '../observe/version.ts';
import { awaitedAddress } from '../state/flannel-host.ts';
import { type ClusterTime, type Lease, type NodeId, subnetsOf } from '../state/lease.ts';
import { type ClusterState, memberByReplica } from '../state/state.ts';

export interface FactSources {
  readonly agent: AgentOptions;
  readonly nodeId: NodeId;
  readonly membership: Membership;
  /** This host's replica; null while its database is damaged. */
  readonly replica: Replica | null;
  readonly dataPlane: DataPlane;
  readonly kernel: NetlinkKernel;
  readonly keys: WireguardKeys;
  readonly watcher: InterfaceWatcher;
  /** The name service; null before it has started. */
  readonly names: NameService | null;
  /** Problems that none of the other sources reports. */
  readonly problems: readonly Problem[];
}

export function gatherFacts(sources: FactSources): AgentFacts {
  const { dataPlane, replica, membership } = sources;
  const { stats } = dataPlane.reconciler;
  return {
    version: programVersion(),
    clusterId: membership.clusterId,
    node: nodeFacts(sources),
    raft: replica === null ? null : raftFacts(replica),
    lease: leaseFacts(sources),
    ready: dataPlane.ready,
    routes: {
      desired: stats.desired,
      installed: stats.installed,
      missing: stats.missing,
      repaired: stats.repaired,
      foreign: stats.foreign.length,
    },
    peers: peerFacts(sources),
    problems: [...sources.problems, ...dataPlane.problems, ...interfaceProblems(sources.watcher)],
  };
}

export function nodeFacts({ agent, nodeId, watcher }: FactSources): NodeStatus {
  const { selection } = watcher;
  return {
    id: nodeId,
    name: agent.name,
    publicIp: selection?.publicIp ?? null,
    publicIpv6: selection?.publicIpv6 ?? null,
    iface: selection?.host.iface ?? null,
  };
}

export function leaseFacts({ dataPlane, replica, watcher }: FactSources): LeaseStatus | null {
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

/** Converts cluster time to this host's wall clock, for people to read. Nothing may be decided by it. */
export function wallClock(time: ClusterTime, now: ClusterTime): string {
  return new Date(Date.now() + (time - now)).toISOString();
}

export function nodeRef(replica: Replica, nodeId: NodeId): NodeRef {
  const { state } = replica;
  const name = state?.members.get(nodeId)?.name ?? (state && formerName(state, nodeId));
  return { id: nodeId, name: name ?? nodeId.slice(0, 8) };
}

/** The name of a host that is no member: its last one if it was removed, its address if flannel knew it. */
function formerName({ leases, history }: ClusterState, nodeId: NodeId): string | null {
  const last = history.tenures.findLast((tenure) => tenure.nodeId === nodeId && tenure.name !== null);
  if (last !== undefined) return last.name;
  const lease = [...leases.values()].find((one) => one.nodeId === nodeId);
  return lease === undefined ? null : awaitedAddress(lease);
}

function raftFacts(replica: Replica): RaftFacts {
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
    udpBlocked: replica.udpBlocked(),
    staleMs: replica.staleMs(),
  };
}

function peerFacts(sources: FactSources): readonly PeerFacts[] {
  const { dataPlane } = sources;
  const { peers = [], config, own = null } = dataPlane.snapshot ?? {};
  const paths = dataPlane.paths.detailed;
  const facts = peers.map((lease) => peerFact(sources, paths, lease));
  // With the alloc backend other programs make the routes, and a host without a subnet tries no path.
  return config?.Backend.Type === 'alloc' || own === null
    ? facts.map((fact) => ({ ...fact, path: 'unproven' }))
    : facts;
}

function peerFact(
  { dataPlane, replica }: FactSources,
  paths: ReadonlyMap<Cidr, DetailedPath>,
  lease: Lease,
): PeerFacts {
  const subnets = subnetsOf(lease);
  // A peer with two subnets is described by its IPv4 path, unless only its IPv6 path is down.
  const known = subnets.map((subnet) => paths.get(subnet)).filter((one) => one !== undefined);
  const path = known.find(({ state }) => state === 'down') ?? known[0];
  const used = path === undefined || path.kind === null ? null : path.candidates[path.kind];
  const family = path === known[0] ? '' : ' (in IPv6 only)';
  const awaited = awaitedAddress(lease);
  const isMember = replica === null || replica.state === null || replica.state.members.has(lease.nodeId);
  return {
    id: lease.nodeId,
    name: replica === null ? (awaited ?? lease.nodeId.slice(0, 8)) : nodeRef(replica, lease.nodeId).name,
    publicIp: lease.attributes.publicIp,
    publicIpv6: lease.attributes.publicIpv6,
    subnet: lease.subnet,
    ipv6Subnet: lease.ipv6Subnet,
    path: path?.state ?? 'down',
    directPossible: path !== undefined && isDirectPossible(path),
    // A host on flannel answers no probe before it is taken over.
    silent: path !== undefined && isSilent(path) && awaited === null,
    installed: subnets.every((subnet) => dataPlane.reconciler.isInstalled(subnet)),
    removed: !isMember && awaited === null,
    since: path?.since.toISOString() ?? null,
    rttMs: used?.rttMs ?? null,
    loss: used?.loss ?? null,
    mtu: path === undefined || path.kind === null ? null : path.mtus[path.kind],
    reason: path?.reason == null ? null : path.reason + family,
    ...(path === undefined ? { direct: null, vxlan: null } : pathStatuses(dataPlane, lease, path)),
  };
}

/** The paths to the holder of a lease, by the names that `status` gives them. */
export function pathStatuses(
  { snapshot }: DataPlane,
  lease: Lease,
  { candidates: { direct, tunnel } }: DetailedPath,
): { readonly direct: PathStatus; readonly vxlan: PathStatus; readonly wireguard?: WireguardStatus } {
  const config = snapshot?.config.WireGuard;
  if (config === undefined) return { direct, vxlan: tunnel };
  const { publicKey = null, endpoint, allowedIps = [] } = wireguardPeer(config, lease) ?? {};
  return {
    direct,
    vxlan: {
      state: 'impossible',
      rttMs: null,
      loss: null,
      mtu: null,
      reason: 'WireGuard takes the place of vxlan',
    },
    wireguard: {
      ...tunnel,
      publicKey,
      endpoint: endpoint ? formatAddress(endpoint.ip, endpoint.port) : null,
      allowedIps,
    },
  };
}

function interfaceProblems({ refusal, missing, selection }: InterfaceWatcher): readonly Problem[] {
  if (selection !== null)
    return missing.map((family) => ({ severity: 'error', ...addressGone(selection.host.iface, family) }));
  if (refusal === null) return [];
  return [{ code: refusal.code, severity: 'error', text: refusal.text, fix: refusal.fix }];
}

/** The host's own address is missing. The agent waits for it, because it repairs only what it has made itself. */
function addressGone(iface: string, family: Family): Omit<Problem, 'severity'> {
  return {
    code: 'no-address',
    text: `Interface ${iface} has no IPv${family} address now, so other hosts do not reach this one over IPv${family}.`,
    fix: `Give it its address again ("ip addr add"): a link that was down has lost its IPv6 addresses. The agent goes on by itself.`,
  };
}

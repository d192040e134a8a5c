/**
 * Types and helpers that all operations share: the running agent, access to the replicated state, and the names of
 * hosts.
 */

import type { Applications } from '../../api/applications.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { NodeRef, Problem } from '../../api/status.ts';
import type { PathsToPeer } from '../../api/why.ts';
import type { WireguardKeys } from '../../cluster/certificates/wireguard-keys.ts';
import type { Membership } from '../../cluster/cluster-file.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import type { ListVersion } from '../../cluster/rpc/list-protocol.ts';
import type { HostQuery } from '../../cluster/rpc/queries/registry.ts';
import type { ContainerReport } from '../../cluster/rpc/queries/reports.ts';
import type { CommandResult, CommandResultKind, Proposal } from '../../cluster/state/command.ts';
import { awaitedAddress } from '../../cluster/state/leases/flannel-host.ts';
import type { ClusterTime, Lease } from '../../cluster/state/leases/lease.ts';
import { type NodeId, toNodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { TsflannelError, type UserError } from '../../lib/errors.ts';
import type { ProcessLog } from '../../lib/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Mac } from '../../lib/net/mac.ts';
import type { OnDemand } from '../../lib/on-demand.ts';
import type { HostKernel, System } from '../../linux/system.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { NameService } from '../../services/dns/name-service.ts';
import type { EgressKeeper } from '../../services/policy/egress/egress-keeper.ts';
import type { Enforcer } from '../../services/policy/enforcer.ts';
import type { Forwarder } from '../../services/ports/forwarder.ts';
import type { NatWatch } from '../../services/ports/nat-watch.ts';
import type { LastList, ReportedList } from '../extras/applications/last-list.ts';
import type { ContainerResolvers } from '../extras/container-resolvers.ts';
import type { DockerNetworks } from '../extras/docker-networks.ts';
import type { FirewalldWatch } from '../extras/firewalld-watch.ts';
import { explainLevel } from './cluster/feature-level.ts';

/** The parts of a running agent that operations use. src/agent/agent.ts implements it. */
export interface RunningAgent {
  readonly options: AgentOptions;
  readonly nodeId: NodeId;
  readonly membership: Membership;
  /** This host's replica; null while its database is damaged or its disk takes no writes. */
  readonly replica: Replica | null;
  /** The replica that has the sessions with other members: `replica`, or one that a disk fault has halted. */
  readonly connectedReplica: Replica | null;
  readonly dataPlane: DataPlane;
  readonly networks: DockerNetworks;
  readonly system: System;
  readonly kernel: HostKernel;
  readonly keys: WireguardKeys;
  readonly watcher: InterfaceWatcher;
  /** The catalog of containers; null before it is built. */
  readonly services: {
    readonly catalog: Catalog;
    readonly enforcer: Enforcer;
    readonly forwarder: Forwarder;
    readonly lastLists: {
      get(host: NodeId): LastList | undefined;
      remember(host: NodeId, reported: ReportedList): void;
    };
    readonly nat: Pick<NatWatch, 'readOnce'>;
    readonly firewalld: Pick<FirewalldWatch, 'current' | 'catchUp'>;
    catchUp(): Promise<ListVersion | null>;
    catchUpWith(isChosen: (host: NodeId) => boolean, signal: AbortSignal): Promise<void>;
    flush(): Promise<boolean>;
    flushPolicies(): Promise<boolean>;
  } | null;
  /** The name service; null before it has started. */
  readonly names: NameService | null;
  /** The copies of the cluster's state on this disk; null while there is no replica. */
  readonly backups: { readonly ageMs: number | null; take(): Promise<void> } | null;
  /** Diagnoses the peers to which no path works; see outages.ts. */
  readonly outages: {
    examine(dead: DeadSubnet, signal: AbortSignal): Promise<void>;
    diagnose(dead: DeadSubnet): PeerFault;
  };
  /** These two exchange the MACs of bonds with peers; see src/agent/cluster/bonds. */
  readonly bondAnnouncer: { readonly macs: readonly Mac[] };
  readonly bondRecords: { fetch(host: NodeId): Promise<void> };
  readonly engine: EngineWatcher;
  readonly egress: Pick<EgressKeeper, 'failureOn' | 'flush' | 'report'>;
  readonly resolvers: Pick<ContainerResolvers, 'permitted'>;
  readonly containers: { report(role: 'voter' | 'learner', known: string | null): ContainerReport };
  /** These two list the connections of this host and the applications of all. Each exists only while somebody looks. */
  readonly flows: OnDemand<Disposable & { report(max: number): Promise<object> }>;
  readonly survey: OnDemand<
    Disposable & { applications(replica: Replica, withConnections: boolean): Promise<Applications> }
  >;
  /** Responds to a host query about this host; see queries/responders.ts. Throws TsflannelError. */
  readonly respond: (query: HostQuery) => Promise<object>;
  readonly log: ProcessLog;
  /** The problems that neither the data plane nor the interface watcher reports. */
  readonly problems: readonly Problem[];
  /** Set when this host has left its cluster, so that the agent deletes the membership when it stops. */
  hasLeft: boolean;
  stop(): Promise<void>;
}

/** A subnet of a peer to which no path works. */
export interface DeadSubnet {
  readonly lease: Lease;
  readonly subnet: Cidr;
  readonly paths: PathsToPeer;
}

/** The context of one user command that needs the cluster. */
export interface Operation {
  readonly agent: RunningAgent;
  readonly replica: Replica;
  /** Aborts when the command times out. */
  readonly signal: AbortSignal;
}

/** The state as far as this host has applied the log. Throws TsflannelError (exit 4) before the log has arrived. */
export function localState(replica: Replica): ClusterState {
  if (replica.state === null) throw new TsflannelError(replica.noQuorum());
  return replica.state;
}

/** The state with every write that was acknowledged before this call. Throws TsflannelError (exit 4) without a quorum. */
export async function newestState({ replica, signal }: Operation): Promise<ClusterState> {
  await replica.readBarrier(signal);
  return localState(replica);
}

/**
 * Proposes a command and resolves with its result, which has to be of type `kind`. Throws TsflannelError for a refusal.
 */
export async function change<K extends CommandResultKind>(
  { replica, signal }: Pick<Operation, 'replica' | 'signal'>,
  proposal: Proposal,
  kind: K,
): Promise<CommandResult & { kind: K }> {
  const { result } = await replica.propose(proposal, signal).catch(async (error: unknown) => {
    throw await explainLevel(replica, proposal, error);
  });
  if (result.kind === 'refused') throw new TsflannelError(withNames(result.refusal, replica.state));
  if (!isKind(result, kind)) throw new TypeError(`a ${proposal.kind} gave ${result.kind}`);
  return result;
}

/** Puts names in place of node ids, because the state machine writes ids only and people know hosts by their names. */
function withNames(refusal: UserError, state: ClusterState | null): UserError {
  const text = refusal.text.replace(
    /\b[0-9a-f]{32}\b/g,
    (id) => state?.members.get(toNodeId(id))?.name ?? id,
  );
  return { ...refusal, text };
}

function isKind<K extends CommandResultKind>(
  result: CommandResult,
  kind: K,
): result is CommandResult & { kind: K } {
  return result.kind === kind;
}

/** Converts cluster time to this host's wall clock, as ISO 8601. For display only: no decision may depend on it. */
export function wallClock(time: ClusterTime, now: ClusterTime): string {
  return new Date(Date.now() + (time - now)).toISOString();
}

/** The id and display name of a host. If no name is known, the first eight digits of the node id serve as the name. */
export function nodeRef(replica: Replica | null, nodeId: NodeId): NodeRef {
  const state = replica?.state;
  const name = state?.members.get(nodeId)?.name ?? (state && formerName(state, nodeId));
  return { id: nodeId, name: name ?? nodeId.slice(0, 8) };
}

/**
 * The name of a host that is not a member: its last name if it was removed, or its address if it was imported from
 * flannel.
 */
function formerName({ leases, history }: ClusterState, nodeId: NodeId): string | null {
  const last = history.tenures.findLast((period) => period.nodeId === nodeId && period.name !== null);
  if (last !== undefined) return last.name;
  const lease = [...leases.values()].find((one) => one.nodeId === nodeId);
  return lease === undefined ? null : awaitedAddress(lease);
}

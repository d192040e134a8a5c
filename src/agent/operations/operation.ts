/**
 * Types and helpers that all operations share: the running agent, access to the replicated state, and the names of
 * hosts.
 */

import type { Applications } from '../../api/applications.ts';
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { NodeRef, Problem } from '../../api/status.ts';
import type { PathsToPeer } from '../../api/why.ts';
import type { Replica } from '../../cluster/replica/replica.ts';
import type { ListVersion } from '../../cluster/rpc/list-protocol.ts';
import type { ContainerReport, HostContainer } from '../../cluster/rpc/queries/reports.ts';
import type { CommandResult, CommandResultKind, Proposal } from '../../cluster/state/command.ts';
import { awaitedAddress } from '../../cluster/state/leases/flannel-host.ts';
import type { ClusterTime, Lease } from '../../cluster/state/leases/lease.ts';
import { type NodeId, toNodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { StrictForwarding } from '../../dataplane/firewall/strict-forwarding.ts';
import { EXIT, TsflannelError, type UserError } from '../../lib/errors.ts';
import type { ProcessLog } from '../../lib/log.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { OnDemand } from '../../lib/on-demand.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import type { Balancer } from '../../services/addresses/balancer.ts';
import type { Catalog } from '../../services/catalog/catalog.ts';
import type { DataWatch } from '../../services/data/data-watch.ts';
import type { Discovery } from '../../services/discovery/discovery.ts';
import type { NameService } from '../../services/dns/name-service.ts';
import type { EgressKeeper } from '../../services/policy/egress/egress-keeper.ts';
import type { Enforcer } from '../../services/policy/enforcer.ts';
import type { Forwarder } from '../../services/ports/forwarder.ts';
import type { NatWatch } from '../../services/ports/nat-watch.ts';
import type { ClusterMember } from '../cluster/cluster-member.ts';
import type { LastListKeeper } from '../extras/applications/last-list-keeper.ts';
import type { ContainerResolvers } from '../extras/container-resolvers.ts';
import type { DockerNetworks } from '../extras/docker-networks.ts';
import type { FirewalldWatch } from '../extras/firewalld-watch.ts';
import type { HostNetwork } from '../network/host-network.ts';
import { explainLevel } from './cluster/feature-level.ts';

/** A running agent; src/agent/agent.ts implements it. An operation takes only the parts that it needs. */
export interface RunningAgent {
  readonly network: HostNetwork;
  readonly cluster: ClusterMember;
  readonly extras: RunningExtras;
  /** Diagnoses the peers to which no path works; see outages.ts. */
  readonly outages: {
    examine(dead: DeadSubnet, signal: AbortSignal): Promise<void>;
    diagnose(dead: DeadSubnet): PeerFault;
  };
  readonly log: ProcessLog;
  stop(): Promise<void>;
}

export type AgentParts = Pick<RunningAgent, 'network' | 'cluster' | 'extras'>;
export type CoreParts = Omit<AgentParts, 'extras'>;
export type LocalParts = Omit<AgentParts, 'cluster'>;

/** What the extras provide. An optional field is missing before its extra has started, and while that extra has failed. */
export interface ProvidedExtras {
  engine: EngineWatcher;
  egress: Pick<EgressKeeper, 'failureOn' | 'flush' | 'report'>;
  resolvers: Pick<ContainerResolvers, 'permitted'>;
  networks?: DockerNetworks;
  reports?: ContainerReports;
  services?: {
    readonly catalog: Catalog;
    catchUp(): Promise<ListVersion | null>;
    catchUpWith(isChosen: (host: NodeId) => boolean, signal: AbortSignal): Promise<void>;
    flush(): Promise<boolean>;
    flushPolicies(): Promise<boolean>;
    withdrawAtShutdown(): Promise<void>;
  };
  enforcer?: Enforcer;
  balancer?: Balancer;
  firewalld?: Pick<FirewalldWatch, 'catchUp'>;
  dockerStart?: { catchUp(): Promise<void> };
  nat?: NatWatch;
  forwarder?: Forwarder;
  names?: NameService;
  discovery?: Discovery;
  data?: Pick<DataWatch, 'projects' | 'secondCopies' | 'catchUp' | 'digests'>;
  lastLists?: LastListKeeper;
  identityAnnouncer?: { releaseHold(): Promise<void> };
  nameAnnouncer?: { readonly isWithholding: boolean };
}

export interface ContainerReports {
  readonly containers: {
    report(role: 'voter' | 'learner', known: string | null): ContainerReport;
    present(): readonly HostContainer[];
  };
  /** These two list the connections of this host and the applications of all. Each exists only while somebody looks. */
  readonly flows: OnDemand<Disposable & { report(max: number): Promise<object> }>;
  readonly survey: OnDemand<
    Disposable & { applications(replica: Replica, withConnections: boolean): Promise<Applications> }
  >;
}

export interface RunningExtras extends Readonly<ProvidedExtras> {
  /** The last known setting of firewalld, which outlasts a failure of the extra that reads it. */
  readonly strictForwarding: { current: StrictForwarding };
  problems(): readonly Problem[];
  /** Reads from an extra for a report that must not fail with that extra. Undefined if the extra throws or does not run. */
  read<K extends keyof ProvidedExtras, T>(
    field: K,
    read: (extra: NonNullable<RunningExtras[K]>) => T,
  ): T | undefined;
}

/** Returns an extra that a command cannot do without. Throws TsflannelError (exit 1) if the extra does not run. */
export function requireExtra<T>(extra: T | undefined, name: string): T {
  if (extra !== undefined) return extra;
  const text = `The feature "${name}" is not running on this host.`;
  throw TsflannelError.of('feature-failed', EXIT.failed, text, 'Run "tsflannel status" for the reason.');
}

export function reportsOf({ reports }: RunningExtras): ContainerReports {
  return requireExtra(reports, 'container reports');
}

/** A subnet of a peer to which no path works. */
export interface DeadSubnet {
  readonly lease: Lease;
  readonly subnet: Cidr;
  readonly paths: PathsToPeer;
}

/** The context of one user command that needs the cluster, and perhaps further parts of the agent. */
export interface Operation<Part extends keyof RunningAgent = never> {
  readonly agent: Pick<RunningAgent, 'cluster' | Part>;
  readonly replica: Replica;
  /** Aborts when the command times out. */
  readonly signal: AbortSignal;
}

export type AgentOperation = Operation<keyof RunningAgent>;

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

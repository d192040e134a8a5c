/**
 * The state of an agent at one moment, as one plain record that the agent fills in. Status, health and metrics are
 * pure functions of it, so that what users are told can be tested without an agent. Null means "not known".
 */
import type { PeerFault } from '../../api/problems/peer-fault.ts';
import type { NodeRef, PeerStatus, Problem, RaftRole, Status } from '../../api/status.ts';

export interface AgentRaftState {
  readonly role: RaftRole;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly leader: NodeRef | null;
  readonly voters: number;
  readonly learners: number;
  /** Voters that this host has not heard from within an election timeout. On the leader: voters without contact. */
  readonly missingVoters: readonly NodeRef[];
  /** Hosts that UDP does not reach, so that Raft uses TCP alone, each with its agent's port. */
  readonly udpBlocked: readonly { readonly name: string; readonly port: number }[];
  /** Milliseconds since this host's copy of the state was last known to match the leader's; 0 while it does. */
  readonly staleMs: number;
}

/** What the voters report about their connections. */
export interface VotingState {
  readonly failureTolerance: number;
  /** Set if the failure tolerance is reduced only because a change of the voters is incomplete. */
  readonly limitedByChange?: true;
  /** The names of each pair of running voters without a session. */
  readonly disconnected: readonly (readonly string[])[];
  readonly blocked: readonly BlockedHost[];
}

/** A host that must not vote, because the hosts in `from` cannot connect to it. */
export interface BlockedHost extends NodeRef {
  readonly address: string;
  readonly port: number;
  /** The host's role. `requested`: a learner that a user has asked to promote to voter. */
  readonly role: 'voter' | 'requested' | 'learner';
  readonly from: readonly string[];
}

export interface AgentPeerState extends PeerStatus {
  /** Whether the peer can be reached without a tunnel: it is on our L2, the configuration allows that, and probes pass. */
  readonly directPossible: boolean;
  /** Whether the route of the path in use is in the kernel. */
  readonly installed: boolean;
  /** Whether the host was removed from the cluster, and its subnet is still reserved for it. */
  readonly removed: boolean;
  /** Why no path to the peer works; null if one does, or the peer is new and still has time to respond. */
  readonly fault: PeerFault | null;
  /** Whether the peer is a learner whose agent has not been connected to this voter for a while. */
  readonly isLearnerMissing: boolean;
}

export interface AgentState
  extends Pick<
    Status,
    | 'version'
    | 'node'
    | 'lease'
    | 'ready'
    | 'routes'
    | 'networks'
    | 'ports'
    | 'encryption'
    | 'relayedBytes'
    | 'fastPath'
    | 'shortcut'
    | 'iptablesLacks'
    | 'kubernetes'
  > {
  readonly clusterId: string | null;
  /** The Raft state; null with `kubernetes`, and while the replica is down, such as with a damaged database. */
  readonly raft: AgentRaftState | null;
  /** What the voters report about their connections; left out if they were not queried. */
  readonly voting?: VotingState | undefined;
  /** The MTU of this host's interface. */
  readonly linkMtu: number | null;
  /** Whether container traffic crosses public addresses without encryption, and the user has not accepted that. */
  readonly isTrafficExposed: boolean;
  /** All other hosts. */
  readonly peers: readonly AgentPeerState[];
  /** Problems that parts of the agent report. `assess` adds the problems that follow from the fields above. */
  readonly problems: readonly Problem[];
}

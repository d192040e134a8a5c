/**
 * What an agent knows of itself at one moment, as one plain record. The daemon fills it in. Status, health and metrics are
 * pure functions of it, so that what users are told can be tested without an agent. Null means "not known".
 */
import type {
  LeaseStatus,
  NodeRef,
  NodeStatus,
  PeerStatus,
  Problem,
  RaftRole,
  RouteCounts,
} from './status.ts';

export interface RaftFacts {
  readonly role: RaftRole;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly leader: NodeRef | null;
  readonly voters: number;
  readonly learners: number;
  /** Voters that this host has not heard from within an election timeout. On the leader: voters without contact. */
  readonly missingVoters: readonly NodeRef[];
  /** Hosts that datagrams do not reach, so that everything goes over TCP, with the port of their agents. */
  readonly udpBlocked: readonly { readonly name: string; readonly port: number }[];
  /** Milliseconds since this host's state was last known to be the leader's; 0 while it is. */
  readonly staleMs: number;
}

export interface PeerFacts extends PeerStatus {
  /** Whether the peer can be reached without a tunnel: it is on our L2, the configuration wants it, and probes do not fail. */
  readonly directPossible: boolean;
  /** Whether the route of the path in use is in the kernel. */
  readonly installed: boolean;
  /** Whether the host was removed from the cluster, and its subnet is still reserved for it. */
  readonly removed: boolean;
  /** Whether the peer should answer probes and never did on any path, though it had the time. */
  readonly silent: boolean;
}

export interface AgentFacts {
  readonly version: string;
  readonly clusterId: string | null;
  readonly node: NodeStatus;
  /** The Raft state; null while the replica is down, such as with a damaged database. The data plane works without it. */
  readonly raft: RaftFacts | null;
  readonly lease: LeaseStatus | null;
  /** Whether firewall rules and subnet.env are in place, and routes were synchronised once. */
  readonly ready: boolean;
  readonly routes: RouteCounts;
  /** All other hosts. */
  readonly peers: readonly PeerFacts[];
  /** Problems that parts of the agent report. Those that follow from the facts above are found by `assess`. */
  readonly problems: readonly Problem[];
}

/**
 * The public interface of the Raft library: RaftNode, the interfaces RaftStorage and Transport that it needs, and their
 * implementations for LevelDB and TLS. Everything else may change in any release.
 */
export { bootstrapState, EMPTY_STATE, type InitialState } from './core/bootstrap.ts';
export { isLarge } from './core/cluster-size.ts';
export type { Transition } from './core/effects.ts';
export type { Message } from './core/messages.ts';
export type { RaftOptions } from './core/options.ts';
export type { Membership, RaftStatus, RaftSummary } from './core/raft.ts';
export {
  type CommandEntry,
  type Configuration,
  type EntryId,
  HistoryConflictError,
  InvariantError,
  type LogIndex,
  type ReplicaId,
  type Role,
  type Term,
  toReplicaId,
} from './core/types.ts';
export { FEW_LEARNERS_MAX, LEARNER_TERM_STEP_MAX } from './limits.ts';
export { type AutopilotInput, type AutopilotLimits, nextMembership } from './runtime/autopilot.ts';
export type { NodeCounters } from './runtime/counters.ts';
export type { ConfigurationOutcome } from './runtime/membership-change.ts';
export {
  type ProposalOutcome,
  type ProposeOptions,
  RaftNode,
  type RaftNodeOptions,
} from './runtime/node.ts';
export { PeerHealth, type PeerHealthOptions, type PeerHealthReport } from './runtime/peer-health.ts';
export type { ReadAnswer, TransferOutcome } from './runtime/pending-calls.ts';
export { oneVoterState, replay, type Survivor, surveySurvivor } from './runtime/quorum-recovery.ts';
export type { SnapshotOptions } from './runtime/snapshotter.ts';
export type { StateMachine } from './runtime/state-machine.ts';
export { LevelStorage } from './storage/level.ts';
export { MemoryStorage } from './storage/memory-storage.ts';
export { quarantine } from './storage/quarantine.ts';
export { type RaftStorage, type Recovered, StorageDamagedError } from './storage/storage.ts';
export type { TlsIdentity, TransportLog } from './transport/acceptor.ts';
export { type AnonymousOptions, type AnonymousSession, connectAnonymous } from './transport/anonymous.ts';
export { RolledBackError, TransportError, type TransportErrorCode } from './transport/errors.ts';
export type { Refusal } from './transport/frame.ts';
export { issuersOf } from './transport/issuers.ts';
export { MemoryNetwork } from './transport/memory-network.ts';
export type { PeerStatus } from './transport/peer-link.ts';
export { PeerTransport } from './transport/peer-transport.ts';
export type { PeerTransportOptions } from './transport/peer-transport-options.ts';
export type { Caller } from './transport/session.ts';
export type { Endpoint, Transport } from './transport/transport.ts';

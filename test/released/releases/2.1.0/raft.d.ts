/** Types of tsflannel/raft, as released with 2.1.0. Made by "npm run released". */
import type { LogIndex, ReplicaId, Term } from 'tsflannel/raft';

declare function bootstrapState(id: ReplicaId): InitialState;
interface InitialState {
  readonly hardState: HardState;
  readonly snapshot: Snapshot | null;
  readonly entries: readonly Entry[];
}
interface HardState {
  readonly term: Term;
  readonly vote: ReplicaId | null;
  readonly commit: LogIndex;
}
interface Snapshot {
  readonly meta: SnapshotMeta;
  readonly data: Uint8Array;
  readonly digest: Uint8Array;
}
interface SnapshotMeta {
  readonly last: EntryId;
  readonly configuration: Configuration;
}
interface EntryId {
  readonly term: Term;
  readonly index: LogIndex;
}
interface Configuration {
  readonly voters: readonly ReplicaId[];
  readonly outgoing: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}
type Entry = NoopEntry | CommandEntry | ConfigurationEntry;
interface NoopEntry extends EntryId {
  readonly kind: 'noop';
}
interface CommandEntry extends EntryId {
  readonly kind: 'command';
  readonly payload: Uint8Array;
}
interface ConfigurationEntry extends EntryId {
  readonly kind: 'configuration';
  readonly configuration: Configuration;
}
declare const EMPTY_STATE: InitialState;
declare function isLarge({ learners }: Pick<Configuration, 'learners'>): boolean;
interface Transition {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
}
type Role = 'leader' | 'follower' | 'candidate' | 'learner';
type Message =
  | PreVoteRequest
  | PreVoteResponse
  | VoteRequest
  | VoteResponse
  | AppendRequest
  | AppendAccepted
  | AppendRejected
  | HeartbeatRequest
  | HeartbeatResponse
  | SnapshotChunk
  | SnapshotReceived
  | TimeoutNow;
interface PreVoteRequest extends Envelope {
  readonly kind: 'pre-vote-request';
  readonly nextTerm: Term;
  readonly last: EntryId;
}
interface Envelope {
  readonly from: ReplicaId;
  readonly to: ReplicaId;
  readonly term: Term;
}
interface PreVoteResponse extends Envelope {
  readonly kind: 'pre-vote-response';
  readonly nextTerm: Term;
  readonly granted: boolean;
}
interface VoteRequest extends Envelope {
  readonly kind: 'vote-request';
  readonly last: EntryId;
  readonly transfer: boolean;
}
interface VoteResponse extends Envelope {
  readonly kind: 'vote-response';
  readonly granted: boolean;
}
interface AppendRequest extends Envelope {
  readonly kind: 'append-request';
  readonly prev: EntryId;
  readonly entries: readonly Entry[];
  readonly commit: LogIndex;
}
interface AppendAccepted extends Envelope {
  readonly kind: 'append-accepted';
  readonly match: LogIndex;
}
interface AppendRejected extends Envelope {
  readonly kind: 'append-rejected';
  readonly rejected: LogIndex;
  readonly hint: EntryId;
}
interface HeartbeatRequest extends Envelope {
  readonly kind: 'heartbeat-request';
  readonly commit: LogIndex;
  readonly sequence: number;
}
interface HeartbeatResponse extends Envelope {
  readonly kind: 'heartbeat-response';
  readonly sequence: number;
  readonly lastIndex: LogIndex;
}
interface SnapshotChunk extends Envelope {
  readonly kind: 'snapshot-chunk';
  readonly meta: SnapshotMeta;
  readonly size: number;
  readonly digest: Uint8Array;
  readonly offset: number;
  readonly data: Uint8Array;
}
interface SnapshotReceived extends Envelope {
  readonly kind: 'snapshot-received';
  readonly last: EntryId;
  readonly received: number;
}
interface TimeoutNow extends Envelope {
  readonly kind: 'timeout-now';
}
interface RaftOptions {
  readonly heartbeatMs: number;
  readonly learnerHeartbeatMs: number;
  readonly manyLearnersHeartbeatMs?: number;
  readonly batchesForLearners?: boolean;
  readonly learnerTimeoutMs?: number;
  readonly electionTimeoutMsMin: number;
  readonly electionTimeoutMsMax: number;
  readonly retransmitMsMin: number;
  readonly retransmitMsInitial: number;
  readonly commitNoticeMs?: number;
  readonly snapshotRetryMs: number;
  readonly snapshotChunkBytes: number;
  readonly maxSnapshotInflightBytes: number;
  readonly maxSnapshotBytes: number;
  readonly maxProbeBytes: number;
  readonly maxAppendBytes: number;
  readonly maxInflightBytes: number;
  readonly maxInflightMessages: number;
  readonly maxCommandBytes: number;
  readonly maxUncommittedBytes: number;
  readonly trailingEntries: number;
  readonly laggingEntries: number;
}
interface Membership {
  readonly voters: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}
interface RaftStatus extends RaftSummary {
  readonly id: ReplicaId;
  readonly configurationIndex: LogIndex;
  readonly leaderSince: number | null;
  readonly transferTarget: ReplicaId | null;
  readonly progress: ReadonlyMap<ReplicaId, PeerProgress>;
}
interface RaftSummary {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
  readonly commit: LogIndex;
  readonly applied: LogIndex;
  readonly last: EntryId;
  readonly configuration: Configuration;
}
interface PeerProgress {
  readonly match: LogIndex;
  readonly state: ProgressState['kind'];
  readonly lastActive: number;
}
type ProgressState =
  | {
      readonly kind: 'probe';
      awaiting: boolean;
    }
  | {
      readonly kind: 'replicate';
      readonly inflight: Inflight;
      gaps: number;
      resentAt: number;
    }
  | SnapshotState;
declare class Inflight {
  constructor(bytesMax: number, messagesMax: number);
  get oldest(): Sent | undefined;
  get isFull(): boolean;
  add(sent: Sent): void;
  freeTo(match: LogIndex): void;
  clear(): void;
}
interface Sent {
  readonly last: LogIndex;
  readonly bytes: number;
  readonly at: number;
}
interface SnapshotState {
  readonly kind: 'snapshot';
  readonly snapshot: Snapshot;
  received: number | null;
  next: number | null;
  resentAt: number;
  hasGap: boolean;
}
declare class HistoryConflictError extends InvariantError {
  readonly leader: ReplicaId;
  constructor(leader: ReplicaId, message: string);
}
declare class InvariantError extends Error {
  readonly name = 'InvariantError';
}
declare function toReplicaId(n: number): ReplicaId;
declare const FEW_LEARNERS_MAX = 32;
declare const LEARNER_TERM_STEP_MAX = 1000;
interface AutopilotInput {
  readonly configuration: Configuration;
  readonly members: Iterable<ReplicaId>;
  readonly wanted: readonly ReplicaId[];
  readonly spares: readonly ReplicaId[];
  readonly unwanted: ReadonlySet<ReplicaId>;
  readonly ready: ReadonlySet<ReplicaId>;
  readonly dead: ReadonlySet<ReplicaId>;
  readonly limits: AutopilotLimits;
}
interface AutopilotLimits {
  readonly votersMin: number;
  readonly votersMax: number;
}
declare function nextMembership(input: AutopilotInput): Membership | null;
declare class NodeCounters {
  proposals: number;
  leaderChanges: number;
  readonly commits: DurationHistogram;
  readonly writes: DurationHistogram;
  snapshotsMade: number;
  snapshotsInstalled: number;
}
declare class DurationHistogram {
  readonly bounds: readonly number[];
  readonly counts: number[];
  sumSeconds: number;
  observeMs(ms: number): void;
}
type ConfigurationOutcome =
  | {
      readonly kind: 'applied';
      readonly index: LogIndex;
      readonly configuration: Configuration;
    }
  | {
      readonly kind: 'not-leader';
      readonly leader: ReplicaId | null;
    }
  | {
      readonly kind: 'in-progress';
    }
  | {
      readonly kind: 'invalid';
      readonly reason: string;
    }
  | {
      readonly kind: 'lost';
    };
type ProposalOutcome<Result> =
  | {
      readonly kind: 'applied';
      readonly index: LogIndex;
      readonly result: Result;
    }
  | {
      readonly kind: 'not-leader';
      readonly leader: ReplicaId | null;
    }
  | {
      readonly kind: 'busy';
    }
  | {
      readonly kind: 'transferring';
    }
  | {
      readonly kind: 'too-large';
      readonly reason?: string;
    }
  | {
      readonly kind: 'lost';
    };
interface ProposeOptions {
  readonly shrinksState?: boolean;
  readonly signal?: AbortSignal;
}
declare class RaftNode<Result> implements AsyncDisposable {
  readonly counters: NodeCounters;
  static start<Result>(options: RaftNodeOptions<Result>): Promise<RaftNode<Result>>;
  private constructor(...args: never[]);
  status(): RaftStatus;
  summary(): RaftSummary;
  get durableIndex(): LogIndex;
  propose(payload: Uint8Array, options?: ProposeOptions): Promise<ProposalOutcome<Result>>;
  changeConfiguration(target: Membership): Promise<ConfigurationOutcome>;
  readIndex(): Promise<ReadAnswer>;
  transferLeadership(target: ReplicaId): Promise<TransferOutcome>;
  onTransition(listener: (transition: Transition) => void): () => void;
  onApplied(listener: (index: LogIndex) => void): () => void;
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}
interface RaftNodeOptions<Result> {
  readonly id: ReplicaId;
  readonly options?: Partial<RaftOptions>;
  readonly snapshots?: Partial<SnapshotOptions>;
  readonly storage: RaftStorage;
  readonly transport: Transport;
  readonly stateMachine: StateMachine<Result>;
  readonly onFatal: (error: Error) => void;
  readonly random?: () => number;
}
interface SnapshotOptions {
  readonly entries: number;
  readonly bytes: number;
  readonly logRatio: number;
}
interface RaftStorage extends AsyncDisposable {
  load(): Promise<Recovered>;
  readonly position: DiskPosition;
  write(batch: PersistBatch): Promise<void>;
  stageSnapshot(snapshot: Snapshot): Promise<void>;
  remember(seen: PeerPositions): Promise<void>;
  close(): Promise<void>;
}
interface Recovered extends InitialState {
  readonly seen: PeerPositions;
}
type PeerPositions = ReadonlyMap<ReplicaId, DiskPosition>;
interface DiskPosition {
  readonly writeSequence: number;
  readonly term: Term;
}
type PersistBatch = Omit<Persist, 'seq' | 'thenSend'>;
interface Persist {
  readonly seq: number;
  readonly hardState: HardState;
  readonly truncateFrom: LogIndex | null;
  readonly entries: readonly Entry[];
  readonly snapshot: Snapshot | null;
  readonly compactTo: LogIndex | null;
  readonly thenSend: readonly Message[];
}
interface Transport extends AsyncDisposable {
  send(message: Message): void;
  onMessage: (message: Message) => void;
  onReachable: (peer: ReplicaId) => void;
  position: () => DiskPosition;
  recall(seen: PeerPositions): void;
  onSeen: (seen: PeerPositions) => void;
  onRolledBack: (error: RolledBackError) => void;
  close(): Promise<void>;
}
declare class RolledBackError extends Error {
  readonly name = 'RolledBackError';
  readonly position: DiskPosition;
  readonly seen: DiskPosition;
  readonly witness?: Witness | undefined;
  constructor(replica: ReplicaId, position: DiskPosition, seen: DiskPosition, witness?: Witness);
}
interface Witness {
  readonly replica: ReplicaId;
  readonly address: string;
}
interface StateMachine<Result> {
  apply(entry: CommandEntry): Result;
  snapshot(): Iterable<Uint8Array>;
  readonly hasStableSnapshots?: boolean;
  restore(data: Uint8Array): void;
}
type ReadAnswer =
  | {
      readonly kind: 'ready';
      readonly index: LogIndex;
    }
  | {
      readonly kind: 'not-leader';
      readonly leader: ReplicaId | null;
    }
  | {
      readonly kind: 'lost';
    };
type TransferOutcome =
  | {
      readonly kind: 'transferred';
    }
  | {
      readonly kind: 'timed-out';
    }
  | Exclude<
      TransferResult,
      {
        kind: 'started';
      }
    >;
type TransferResult =
  | {
      readonly kind: 'started';
    }
  | {
      readonly kind: 'not-leader';
      readonly leader: ReplicaId | null;
    }
  | {
      readonly kind: 'in-progress';
    }
  | {
      readonly kind: 'invalid';
      readonly reason: string;
    };
declare class PeerHealth {
  constructor(options?: Partial<PeerHealthOptions>);
  observe(status: RaftStatus, now: number): PeerHealthReport;
}
interface PeerHealthOptions {
  readonly activeMs: number;
  readonly trailingEntriesMax: number;
  readonly stableMs: number;
  readonly deadMs: number;
}
interface PeerHealthReport {
  readonly caughtUp: ReadonlySet<ReplicaId>;
  readonly stable: ReadonlySet<ReplicaId>;
  readonly dead: ReadonlySet<ReplicaId>;
}
declare function oneVoterState(last: EntryId, term: Term, id: ReplicaId, data: Uint8Array): InitialState;
declare function replay<Result>({ snapshot, entries }: Survivor, machine: StateMachine<Result>): void;
interface Survivor {
  readonly term: Term;
  readonly last: EntryId;
  readonly commit: LogIndex;
  readonly kept: EntryId;
  readonly keptUncommitted: number;
  readonly dropped: number;
  readonly configuration: Configuration;
  readonly snapshot: Snapshot | null;
  readonly entries: readonly Entry[];
}
declare function surveySurvivor(recovered: InitialState, { discardUncommitted }: SurveyOptions): Survivor;
interface SurveyOptions {
  readonly discardUncommitted: boolean;
}
declare class LevelStorage implements RaftStorage {
  private constructor(...args: never[]);
  static create(directory: string, identity: StorageIdentity, initial: InitialState): Promise<LevelStorage>;
  static open(directory: string, identity: StorageIdentity): Promise<LevelStorage>;
  get position(): DiskPosition;
  load(): Promise<Recovered>;
  write(batch: PersistBatch): Promise<void>;
  stageSnapshot(snapshot: Snapshot): Promise<void>;
  remember(seen: PeerPositions): Promise<void>;
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}
interface StorageIdentity {
  readonly cluster: string;
  readonly replica: ReplicaId;
}
declare class MemoryStorage implements RaftStorage, StoredLog {
  constructor(initial: InitialState);
  get base(): EntryId;
  get last(): EntryId;
  get hardState(): HardState;
  get snapshot(): Snapshot | null;
  get position(): DiskPosition;
  termAt(index: LogIndex): Term;
  entryAt(index: LogIndex): Entry | null;
  reopened(): MemoryStorage;
  recover(): Recovered;
  commit(batch: PersistBatch): void;
  damage(sentence: string): void;
  failWrites(error: Error): void;
  load(): Promise<Recovered>;
  write(batch: PersistBatch): Promise<void>;
  stageSnapshot(_snapshot: Snapshot): Promise<void>;
  remember(seen: PeerPositions): Promise<void>;
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}
interface StoredLog {
  readonly base: EntryId;
  readonly last: EntryId;
  termAt(index: LogIndex): Term;
}
declare function quarantine(directory: string): Promise<string | null>;
declare class StorageDamagedError extends Error {
  readonly name = 'StorageDamagedError';
}
interface TlsIdentity {
  readonly key: string;
  readonly cert: string;
  readonly ca: string;
}
type TransportLog = (event: string, fields: Readonly<Record<string, unknown>>) => void;
interface AnonymousOptions {
  readonly verify: (leaf: X509Certificate, issuers: readonly X509Certificate[]) => boolean;
  readonly signal?: AbortSignal;
  readonly localAddress?: string;
  readonly onConnect?: () => void;
}

import type { X509Certificate } from 'node:crypto';

interface AnonymousSession extends Disposable {
  request(
    payload: Uint8Array,
    options?: {
      readonly signal?: AbortSignal;
    },
  ): Promise<Uint8Array>;
  exportKeyingMaterial(label: string, length: number): Buffer;
  close(): void;
}
declare function connectAnonymous(endpoint: Endpoint, options: AnonymousOptions): Promise<AnonymousSession>;
interface Endpoint {
  readonly host: string;
  readonly port: number;
}
declare class TransportError extends Error {
  readonly name = 'TransportError';
  readonly code: TransportErrorCode;
  constructor(code: TransportErrorCode, message: string, options?: ErrorOptions);
}
type TransportErrorCode = 'unreachable' | 'closed' | 'timeout' | 'remote' | 'untrusted';
type Refusal =
  | {
      readonly reason: 'context' | 'identity';
    }
  | {
      readonly reason: 'rolled-back';
      readonly seen: DiskPosition;
    };
declare function issuersOf(leaf: X509Certificate): readonly X509Certificate[];
declare class MemoryNetwork {
  readonly sent: Message[];
  isolate(id: ReplicaId): void;
  heal(): void;
  transport(id: ReplicaId): Transport;
}
interface PeerStatus {
  readonly replica: ReplicaId;
  readonly connected: boolean;
  readonly halted?: string;
  readonly waitsAt?: Endpoint;
  readonly lastHeardMs: number | null;
  readonly endpoint: Endpoint | null;
  readonly datagrams: DatagramState;
}
type DatagramState = 'unproven' | 'ok' | 'blocked';
declare class PeerTransport implements Transport {
  onMessage: (message: Message) => void;
  onReachable: (peer: ReplicaId) => void;
  position: () => DiskPosition;
  onSeen: (seen: PeerPositions) => void;
  onRolledBack: (error: RolledBackError) => void;
  silenceMsMax: number | undefined;
  constructor(options: PeerTransportOptions);
  listen(): Promise<void>;
  recall(seen: PeerPositions): void;
  get port(): number;
  setPeers(peers: readonly ReplicaId[]): void;
  setHalted(reason: string | undefined): void;
  haltOf(replica: ReplicaId): string | undefined;
  send(message: Message): void;
  request(
    to: ReplicaId,
    payload: Uint8Array,
    options?: {
      readonly signal?: AbortSignal;
    },
  ): Promise<Uint8Array>;
  disconnect(replica: ReplicaId): void;
  readdress(addresses: ReadonlySet<string>): void;
  checkSession(replica: ReplicaId): void;
  reauthenticate(): void;
  setTls(tls: TlsIdentity): void;
  get traffic(): {
    readonly datagram: Readonly<Traffic>;
    readonly stream: Readonly<Traffic>;
  };
  sessionWith(replica: ReplicaId): {
    readonly openedMs: number;
    readonly localAddress: string;
  } | null;
  addressOf(replica: ReplicaId): Endpoint | null;
  hasDialled(replica: ReplicaId): boolean;
  connectedReplicas(): ReplicaId[];
  peers(): PeerStatus[];
  peer(replica: ReplicaId): PeerStatus | undefined;
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}
interface PeerTransportOptions {
  readonly self: ReplicaId;
  readonly context: Uint8Array;
  readonly bind: Endpoint;
  readonly sourceFor?: ((endpoint: Endpoint) => string | undefined) | undefined;
  readonly tls: TlsIdentity;
  readonly endpointsOf: (replica: ReplicaId) => readonly Endpoint[];
  readonly connectsByItself?: (replica: ReplicaId) => boolean;
  readonly hasManyPeers?: () => boolean;
  readonly waitsItsTurn?: (replica: ReplicaId) => boolean;
  readonly backoffFactor?: () => number;
  readonly prefersSession?: (replica: ReplicaId) => boolean;
  readonly authenticate: (certificate: X509Certificate, claimed: ReplicaId) => boolean;
  readonly mayConnect?: (replica: ReplicaId, address: string) => boolean;
  readonly heeds?: (
    replica: ReplicaId,
    what: 'messages' | 'refusals',
    content?: Message | Refusal,
  ) => boolean;
  readonly onRequest?: (caller: Caller, payload: Uint8Array) => Promise<Uint8Array>;
  readonly rekeyMs?: number;
  readonly onDisowned?: (by: ReplicaId) => void;
  readonly onPeerRolledBack?: (replica: ReplicaId) => void;
  readonly onSession?: (replica: ReplicaId) => void;
  readonly onSessionEnd?: (replica: ReplicaId) => void;
  readonly log?: TransportLog;
}
interface Caller {
  readonly replica: ReplicaId | null;
  readonly certificate: X509Certificate | null;
  readonly remoteAddress: string;
  exportKeyingMaterial(label: string, length: number): Buffer;
}
declare class Traffic {
  sentBytes: number;
  receivedBytes: number;
}

export {
  type AnonymousOptions,
  type AnonymousSession,
  type AutopilotInput,
  type AutopilotLimits,
  bootstrapState,
  type Caller,
  type CommandEntry,
  type Configuration,
  type ConfigurationOutcome,
  connectAnonymous,
  EMPTY_STATE,
  type Endpoint,
  type EntryId,
  FEW_LEARNERS_MAX,
  HistoryConflictError,
  type InitialState,
  InvariantError,
  isLarge,
  issuersOf,
  LEARNER_TERM_STEP_MAX,
  LevelStorage,
  type LogIndex,
  type Membership,
  MemoryNetwork,
  MemoryStorage,
  type Message,
  type NodeCounters,
  nextMembership,
  oneVoterState,
  PeerHealth,
  type PeerHealthOptions,
  type PeerHealthReport,
  type PeerStatus,
  PeerTransport,
  type PeerTransportOptions,
  type ProposalOutcome,
  type ProposeOptions,
  quarantine,
  RaftNode,
  type RaftNodeOptions,
  type RaftOptions,
  type RaftStatus,
  type RaftStorage,
  type RaftSummary,
  type ReadAnswer,
  type Recovered,
  type Refusal,
  type ReplicaId,
  type Role,
  RolledBackError,
  replay,
  type SnapshotOptions,
  type StateMachine,
  StorageDamagedError,
  type Survivor,
  surveySurvivor,
  type Term,
  type TlsIdentity,
  type TransferOutcome,
  type Transition,
  type Transport,
  TransportError,
  type TransportErrorCode,
  type TransportLog,
  toReplicaId,
};

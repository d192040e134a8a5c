/** Types of tsflannel/raft/sim, as released with 2.1.0. Made by "npm run released". */
import type { LogIndex, ReplicaId, Term } from 'tsflannel/raft';

interface Report {
  readonly seeds: number;
  readonly steps: number;
  readonly committed: number;
  readonly violations: readonly (Violation & {
    readonly seed: number;
  })[];
  readonly faults: Readonly<Record<string, number>>;
  readonly traceHash: string;
  readonly wallMs: number;
}
interface Violation {
  readonly rule: string;
  readonly message: string;
  readonly time: number;
}
declare function runSimulator(entry: string, workloadOf?: (seed: number) => Workload): Promise<void>;
type Workload = Omit<SimulationOptions, 'seed' | 'ticks' | 'onTrace'>;
interface SimulationOptions {
  readonly seed: number;
  readonly ticks: number;
  readonly machine?: (process: SimulatedProcess) => StateMachine<unknown>;
  readonly command?: (random: Random, count: number, machine: StateMachine<unknown>) => Uint8Array;
  readonly actors?: (cluster: SimulatedCluster, random: Random) => void;
  readonly onTrace?: (line: string) => void;
  readonly tampering?: Tampering;
  readonly swarm?: Partial<SwarmParameters>;
}
interface SimulatedProcess {
  monotonicMs(): number;
  wallMs(): number;
  simulatedMs(): number;
}
interface StateMachine<Result> {
  apply(entry: CommandEntry): Result;
  snapshot(): Iterable<Uint8Array>;
  readonly hasStableSnapshots?: boolean;
  restore(data: Uint8Array): void;
}
interface CommandEntry extends EntryId {
  readonly kind: 'command';
  readonly payload: Uint8Array;
}
interface EntryId {
  readonly term: Term;
  readonly index: LogIndex;
}
declare class Random {
  constructor(seed: number);
  uint32(): number;
  next(): number;
  integer(min: number, max: number): number;
  chance(probability: number): boolean;
  pick<T>(items: readonly T[]): T | undefined;
  sample<T>(items: readonly T[], count: number): T[];
  fork(): Random;
}
declare class SimulatedCluster {
  readonly timeline: Timeline;
  readonly checker: Checker;
  readonly network: SimulatedNetwork<Origin>;
  readonly replicas: Map<ReplicaId, SimulatedReplica>;
  onRead: (id: ReplicaId, outcome: ReadOutcome) => void;
  readonly members: Set<ReplicaId>;
  constructor(parameters: ClusterParameters, hooks: ClusterHooks, random: Random);
  get steps(): number;
  get up(): SimulatedReplica[];
  get leader(): SimulatedReplica | null;
  addFresh(): SimulatedReplica;
  retire(replica: SimulatedReplica): void;
  trace(line: string): void;
  traceHash(): string;
}
declare class Timeline {
  get now(): number;
  at(time: number, run: () => void): void;
  after(delay: number, run: () => void): void;
  runUntil(time: number, enough?: () => boolean): void;
}
declare class Checker {
  readonly facts: SafetyLedger;
  addDisk(id: ReplicaId, storage: MemoryStorage): void;
  genesis(entries: readonly Entry[]): void;
  started(id: ReplicaId, { hardState, snapshot, entries }: Recovered): void;
  rolledBack(id: ReplicaId): void;
  stopped(id: ReplicaId): void;
  stepped(id: ReplicaId, { persist }: Pick<Effects, 'persist'>, claims: readonly Claim[]): void;
  settled(id: ReplicaId): void;
  applying(id: ReplicaId, entry: Entry): void;
  restoring(id: ReplicaId, snapshot: Snapshot): void;
  reading(id: ReplicaId, read: number): void;
  read(id: ReplicaId, outcome: ReadOutcome): void;
  snapshotTaken(id: ReplicaId, snapshot: Snapshot): void;
  durable(id: ReplicaId, batches: readonly Persist[]): void;
  sending(message: Message): void;
  logOf(id: ReplicaId): {
    readonly last: Prefix;
    readonly applied: Prefix;
    readonly configuration: Configuration;
  };
  configurationsInUse(): Configuration[];
}
declare class SafetyLedger {
  readonly committed: Committed[];
  lastRead: LogIndex;
  get lastCommitted(): Committed;
  committedAt(index: LogIndex): Committed | null;
  leaderOf(term: Term): ReplicaId | null;
  voteOf(voter: ReplicaId, term: Term): ReplicaId | null;
  commit({ term, index, hash }: Prefix, leaderTerm: Term, configuration: Configuration): void;
  statePrefix(replica: ReplicaId, prefix: Prefix): void;
  stateCommitted(replica: ReplicaId, prefix: Prefix): void;
  stateLeader(leader: ReplicaId, term: Term): void;
  stateVote(voter: ReplicaId, term: Term, candidate: ReplicaId): void;
  stateDurable(replica: ReplicaId, term: Term, last: LogIndex): void;
  durableIn(replica: ReplicaId, term: Term): number;
  stateSnapshot(replica: ReplicaId, snapshot: Snapshot): void;
}
interface Committed extends Prefix {
  readonly leaderTerm: Term;
  readonly configuration: Configuration;
}
interface Prefix extends EntryId {
  readonly hash: number;
}
interface Configuration {
  readonly voters: readonly ReplicaId[];
  readonly outgoing: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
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
type Entry = NoopEntry | CommandEntry | ConfigurationEntry;
interface NoopEntry extends EntryId {
  readonly kind: 'noop';
}
interface ConfigurationEntry extends EntryId {
  readonly kind: 'configuration';
  readonly configuration: Configuration;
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
interface StoredLog {
  readonly base: EntryId;
  readonly last: EntryId;
  termAt(index: LogIndex): Term;
}
interface Effects {
  readonly send: readonly FreeMessage[];
  readonly persist: Persist | null;
  readonly restore: Snapshot | null;
  readonly apply: readonly Entry[];
  readonly reads: readonly ReadOutcome[];
  readonly transition: Transition | null;
}
type FreeMessage = Exclude<
  Message,
  {
    kind: 'vote-response' | 'append-accepted';
  }
>;
type ReadOutcome =
  | {
      readonly id: number;
      readonly kind: 'confirmed';
      readonly index: LogIndex;
    }
  | {
      readonly id: number;
      readonly kind: 'lost';
    };
interface Transition {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
}
type Role = 'leader' | 'follower' | 'candidate' | 'learner';
type Claim = Omit<RaftSummary, 'leader' | 'applied'>;
interface RaftSummary {
  readonly role: Role;
  readonly term: Term;
  readonly leader: ReplicaId | null;
  readonly commit: LogIndex;
  readonly applied: LogIndex;
  readonly last: EntryId;
  readonly configuration: Configuration;
}
declare class SimulatedNetwork<Stamp> {
  readonly counts: Map<string, number>;
  parameters: NetworkParameters;
  streamsBlocked: ReplicaId | null;
  lastArrivalAt: number;
  constructor(parts: {
    timeline: Timeline;
    random: Random;
    parameters: NetworkParameters;
    deliver: (message: Message, stamp: Stamp) => void;
  });
  send(message: Message, stamp: Stamp): void;
  cut(isCut: (from: ReplicaId, to: ReplicaId) => boolean): void;
  isCut(from: ReplicaId, to: ReplicaId): boolean;
  heal(isCut?: (from: ReplicaId, to: ReplicaId) => boolean): boolean;
}
interface NetworkParameters {
  readonly dropProbability: number;
  readonly duplicateProbability: number;
  readonly delayMsMin: number;
  readonly delayMsMax: number;
  readonly slowProbability: number;
  readonly slowMsMax: number;
}
interface Origin {
  readonly life: number;
  readonly position: DiskPosition;
}
declare class SimulatedReplica {
  readonly id: ReplicaId;
  readonly disk: SimulatedDisk;
  life: number;
  steps: number;
  constructor(parts: ReplicaParts);
  get isUp(): boolean;
  get isPaused(): boolean;
  get machine(): StateMachine<unknown> | null;
  get isBelieved(): boolean;
  get monotonicMs(): number;
  get backlog(): number;
  get leads(): boolean;
  get status(): RaftStatus | null;
  stateBytes(): Uint8Array | null;
  start(): void;
  crash(hasPower?: boolean): CrashEffect;
  pause(): void;
  resume(): void;
  jumpClock(): void;
  seen(peer: ReplicaId): DiskPosition | undefined;
  deliver(message: Message, { position }: Origin): void;
  propose(payload: Uint8Array): ProposeResult | null;
  changeConfiguration(target: Membership): ChangeResult | null;
  transferLeadership(target: ReplicaId): TransferResult | null;
  readIndex(): ReadResult | null;
}
declare class SimulatedDisk {
  readonly storage: MemoryStorage;
  isHung: boolean;
  syncMs: number;
  constructor(id: ReplicaId, storage: MemoryStorage, parts: DiskParts);
  get lost(): boolean;
  get isSound(): boolean;
  get position(): DiskPosition;
  get copied(): DiskPosition | null;
  get hasDatabase(): boolean;
  get isRolledBack(): boolean;
  load(): Recovered | null;
  configurations(): Configuration[];
  write(persist: Persist, done: () => void): void;
  answer(): void;
  remember(seen: PeerPositions): void;
  crash(hasPower: boolean): CrashEffect;
  lose(): void;
  loseTail(): boolean;
  flipBit(): boolean;
  copy(): void;
  rollBack(): boolean;
}
interface DiskParts {
  readonly timeline: Timeline;
  readonly random: Random;
  readonly parameters: DiskParameters;
  readonly durable: (batches: readonly Persist[]) => void;
}
interface DiskParameters {
  readonly hasDatabase: boolean;
  readonly writeMsMin: number;
  readonly writeMsMax: number;
  readonly stallProbability: number;
  readonly stallMs: number;
}
type CrashEffect = 'write-lost' | 'write-torn' | 'write-unconfirmed' | 'nothing';
interface ReplicaParts {
  readonly id: ReplicaId;
  readonly disk: SimulatedDisk;
  readonly options: RaftOptions;
  readonly machine: (process: SimulatedProcess) => StateMachine<unknown>;
  readonly snapshotEntries: number;
  readonly snapshotPieceMsMax: number;
  readonly drainsLate: boolean;
  readonly timeline: Timeline;
  readonly random: Random;
  readonly checker: Checker;
  readonly tampering: Tampering;
  readonly send: (message: Message, origin: Origin) => void;
  readonly onRead: (outcome: ReadOutcome) => void;
  readonly damaged: () => void;
  readonly trace: (line: string) => void;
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
interface Tampering {
  readonly recovered?: (id: ReplicaId, recovered: Recovered) => Recovered;
  readonly effects?: (effects: Effects, status: RaftStatus) => TamperedEffects;
  readonly received?: (message: Message) => readonly Message[];
}
interface RaftStatus extends RaftSummary {
  readonly id: ReplicaId;
  readonly configurationIndex: LogIndex;
  readonly leaderSince: number | null;
  readonly transferTarget: ReplicaId | null;
  readonly progress: ReadonlyMap<ReplicaId, PeerProgress>;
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
type TamperedEffects = Omit<Effects, 'send'> & {
  readonly send: readonly Message[];
};
type ProposeResult =
  | {
      readonly kind: 'appended';
      readonly id: EntryId;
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
    };
interface Membership {
  readonly voters: readonly ReplicaId[];
  readonly learners: readonly ReplicaId[];
}
type ChangeResult =
  | {
      readonly kind: 'appended';
      readonly id: EntryId;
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
type ReadResult =
  | {
      readonly kind: 'pending';
      readonly id: number;
    }
  | {
      readonly kind: 'not-leader';
      readonly leader: ReplicaId | null;
    };
interface ClusterParameters {
  readonly voters: number;
  readonly learners: number;
  readonly options: RaftOptions;
  readonly network: NetworkParameters;
  readonly disk: DiskParameters;
  readonly snapshotEntries: number;
  readonly snapshotPieceMsMax: number;
  readonly drainsLate: boolean;
}
interface ClusterHooks {
  readonly machine: (process: SimulatedProcess) => StateMachine<unknown>;
  readonly tampering: Tampering;
  readonly onTrace: (line: string) => void;
}
interface SwarmParameters {
  readonly cluster: ClusterParameters;
  readonly faultEveryMsMax: number;
  readonly faultLastsMsMax: number;
  readonly faults: readonly Fault[];
  readonly handicap: 'blocked-streams' | 'hung-disk' | null;
  readonly slowSyncMs?: number;
  readonly hasAutopilot: boolean;
  readonly proposeEveryMsMax: number;
  readonly readEveryMsMax: number;
}
type Fault = (typeof FAULTS)[number];
declare const FAULTS: readonly [
  'crash',
  'crash-all',
  'pause',
  'partition-halves',
  'partition-isolate',
  'partition-asymmetric',
  'partition-bridge',
  'disk-loss',
  'bit-flip',
  'lost-tail',
  'rollback',
  'membership',
  'clock-jump',
  'transfer',
];
declare function check(condition: boolean, rule: string, message: () => string): asserts condition;
declare class ViolationError extends Error {
  readonly name = 'ViolationError';
  readonly rule: string;
  constructor(rule: string, message: string);
}
interface SimulationResult {
  readonly seed: number;
  readonly traceHash: string;
  readonly steps: number;
  readonly committed: number;
  readonly virtualMs: number;
  readonly faults: Readonly<Record<string, number>>;
  readonly violation: Violation | null;
}
declare function simulate(options: SimulationOptions): SimulationResult;

export {
  check,
  Random,
  type Report,
  runSimulator,
  type SimulatedProcess,
  type SimulationOptions,
  type SimulationResult,
  type SwarmParameters,
  simulate,
  type Violation,
  ViolationError,
  type Workload,
};

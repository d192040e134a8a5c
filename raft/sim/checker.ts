/**
 * Checks the rules of Raft after every step of a simulated cluster. The checker watches from outside what each replica
 * sends, writes, applies and reports, and shares only types with the core. It judges durability by the content of the
 * simulated disks, not by what the replicas claim.
 *
 * The first broken rule throws a ViolationError, which ends the run.
 */
import type { Effects, Persist, ReadOutcome } from '../core/effects.ts';
import type { AppendAccepted, AppendRequest, HeartbeatRequest, Message } from '../core/messages.ts';
import type { RaftSummary } from '../core/raft.ts';
import {
  type Configuration,
  type ConfigurationEntry,
  type Entry,
  type EntryId,
  type HardState,
  type LogIndex,
  type ReplicaId,
  type Snapshot,
  toLogIndex,
  ZERO_ENTRY,
} from '../core/types.ts';
import type { MemoryStorage } from '../storage/memory-storage.ts';
import type { Recovered } from '../storage/storage.ts';
import { LogMirror } from './log-mirror.ts';
import { check, extend, isQuorum, type Prefix, SafetyLedger } from './safety-ledger.ts';

/** The role, term and log position that a replica's core reports after a step. */
type Claim = Omit<RaftSummary, 'leader' | 'applied'>;

/** The checker's record of one replica process, from its start to its crash. */
interface Watched {
  readonly id: ReplicaId;
  readonly log: LogMirror;
  status: Claim;
  /** The hard state of the newest batch that was given to the disk. */
  handed: HardState;
  snapshot: LogIndex;
  /** The position and hash of the log up to the last applied entry. */
  applied: Prefix;
  /** For each open read, by id, the lowest read index that a correct answer may have. */
  readonly reads: Map<number, LogIndex>;
}

export class Checker {
  readonly facts: SafetyLedger = new SafetyLedger();
  /**
   * The disks of all replicas. Lost disks stay here, because their acknowledged entries still count toward past
   * quorums.
   */
  readonly #disks = new Map<ReplicaId, MemoryStorage>();
  /** The last log index on each disk. */
  readonly #ends = new Map<ReplicaId, LogIndex>();
  readonly #rolledBack = new Set<ReplicaId>();
  readonly #running = new Map<ReplicaId, Watched>();

  addDisk(id: ReplicaId, storage: MemoryStorage): void {
    check(!this.#disks.has(id), 'replica ids are used once', () => `replica ${id} gets a second disk`);
    this.#disks.set(id, storage);
    this.#ends.set(id, storage.last.index);
  }

  /** Records the entries that the first voters start with. They are committed by definition. */
  genesis(entries: readonly Entry[]): void {
    let prefix: Prefix = this.facts.lastCommitted;
    for (const entry of entries) {
      prefix = extend(prefix, entry);
      const { configuration } = entry.kind === 'configuration' ? entry : this.facts.lastCommitted;
      this.facts.commit(prefix, entry.term, configuration);
    }
  }

  started(id: ReplicaId, { hardState, snapshot, entries }: Recovered): void {
    const snapshotIndex = snapshot?.meta.last.index ?? ZERO_ENTRY.index;
    const first = entries[0];
    const base = first === undefined ? snapshotIndex : toLogIndex(first.index - 1);
    const log = new LogMirror(id, this.facts, base, entries);
    const last = log.last;
    const configuration = log.configurationAt(last.index);
    const { term, commit } = hardState;
    const status = { role: 'follower', term, commit, last, configuration } as const;
    const hinted = log.at(hardState.commit);
    if (hinted !== null) this.facts.stateCommitted(id, hinted);
    const applied = this.#committedAt(id, ZERO_ENTRY.index);
    this.#running.set(id, {
      id,
      log,
      status,
      handed: hardState,
      snapshot: snapshotIndex,
      applied,
      reads: new Map(),
    });
  }

  /**
   * Records that a replica's disk was replaced by an older copy. Heartbeats to it are then no longer checked against
   * its disk; its peers must refuse it instead.
   */
  rolledBack(id: ReplicaId): void {
    this.#rolledBack.add(id);
  }

  stopped(id: ReplicaId): void {
    this.#running.delete(id);
  }

  /**
   * Checks a replica's steps. Called when effects were taken and before they are carried out. `claims` are the core's
   * summaries after each step since the last call, oldest first.
   */
  stepped(id: ReplicaId, { persist }: Pick<Effects, 'persist'>, claims: readonly Claim[]): void {
    const replica = this.#watched(id);
    const before = replica.status;
    const status = claims.at(-1) ?? before;
    if (persist !== null) {
      this.#checkAppendOnly(replica, status, persist.truncateFrom);
      this.#checkHardState(replica, persist.hardState);
      replica.log.follow(persist);
      if (persist.snapshot !== null) replica.snapshot = persist.snapshot.meta.last.index;
      if (status.role === 'leader') this.#checkMembershipSteps(replica, status, persist.entries);
      this.#checkConfiguration(replica, status);
    }
    for (const claim of claims) this.#checkClaim(replica, claim);
  }

  /** Checks snapshot <= applied <= commit <= last, after the effects of a step were carried out. */
  settled(id: ReplicaId): void {
    const { snapshot, applied, status, log } = this.#watched(id);
    const inOrder =
      snapshot <= applied.index && applied.index <= status.commit && status.commit <= log.last.index;
    check(inOrder, 'snapshot <= applied <= commit <= last', () => {
      return `replica ${id} has ${snapshot}, ${applied.index}, ${status.commit}, ${log.last.index}`;
    });
  }

  applying(id: ReplicaId, entry: Entry): void {
    const replica = this.#watched(id);
    check(entry.index === replica.applied.index + 1, 'every entry is applied once and in order', () => {
      return `replica ${id} applies ${entry.index} after ${replica.applied.index}`;
    });
    const prefix = extend(replica.applied, entry);
    this.facts.stateCommitted(id, prefix);
    replica.applied = prefix;
  }

  restoring(id: ReplicaId, snapshot: Snapshot): void {
    const replica = this.#watched(id);
    this.facts.stateSnapshot(id, snapshot);
    const { index } = snapshot.meta.last;
    check(index > replica.applied.index, 'nothing regresses', () => {
      return `replica ${id} restores ${index} after it applied ${replica.applied.index}`;
    });
    replica.applied = this.#committedAt(id, index);
  }

  /** Records that a client asks a leader for a read. The answer must include everything that is committed now. */
  reading(id: ReplicaId, read: number): void {
    const { reads } = this.#watched(id);
    check(!reads.has(read), 'checker', () => `replica ${id} has two reads ${read}`);
    reads.set(read, this.facts.lastCommitted.index);
  }

  /** Checks that the outcome of a read is linearizable. */
  read(id: ReplicaId, outcome: ReadOutcome): void {
    const { reads } = this.#watched(id);
    const least = reads.get(outcome.id);
    reads.delete(outcome.id);
    check(least !== undefined, 'every read is answered once', () => {
      return `replica ${id} answers read ${outcome.id}, which does not wait`;
    });
    if (outcome.kind === 'lost') return;
    check(outcome.index >= least, 'a read misses nothing', () => {
      return `replica ${id} answers read ${outcome.id} at ${outcome.index}, ${least} was committed before it`;
    });
    check(outcome.index <= this.facts.lastCommitted.index, 'a read waits for what is committed', () => {
      return `replica ${id} answers read ${outcome.id} at ${outcome.index}, which is not committed`;
    });
    this.facts.lastRead = outcome.index;
  }

  snapshotTaken(id: ReplicaId, snapshot: Snapshot): void {
    this.facts.stateSnapshot(id, snapshot);
  }

  /**
   * Records and checks a completed write, which may combine several batches. Each batch counts as having been durable,
   * even if a later batch truncated its entries, because the result is the same as with separate writes.
   */
  durable(id: ReplicaId, batches: readonly Persist[]): void {
    const disk = this.#disk(id);
    let last: number = this.#ends.get(id) ?? ZERO_ENTRY.index;
    for (const { hardState, truncateFrom, entries, compactTo } of batches) {
      if (truncateFrom !== null) last = Math.min(last, truncateFrom - 1);
      last = Math.max(entries.at(-1)?.index ?? last, compactTo ?? 0);
      if (hardState.vote !== null) this.facts.stateVote(id, hardState.term, hardState.vote);
      this.facts.stateDurable(id, hardState.term, toLogIndex(last));
    }
    check(last === disk.last.index, 'a group of batches writes what they would write alone', () => {
      return `the disk of replica ${id} ends at ${disk.last.index} instead of ${last}`;
    });
    this.#ends.set(id, disk.last.index);
  }

  /** Checks a message against the sender's disk and log. */
  sending(message: Message): void {
    switch (message.kind) {
      case 'vote-response':
        if (!message.granted) return;
        check(this.facts.voteOf(message.from, message.term) === message.to, 'durable before sent', () => {
          return `the vote of ${message.from} for ${message.to} in term ${message.term} is not on its disk`;
        });
        return;
      case 'append-accepted':
        this.#checkAcknowledgement(message);
        return;
      case 'append-request':
        this.#checkAppend(message);
        return;
      case 'heartbeat-request':
        this.#checkHeartbeat(message);
        return;
      case 'snapshot-chunk':
      case 'timeout-now':
        this.#checkLeads(message);
        return;
      default:
        return;
    }
  }

  /** The log of a replica, for comparisons at the end of a run. */
  logOf(id: ReplicaId): {
    readonly last: Prefix;
    readonly applied: Prefix;
    readonly configuration: Configuration;
  } {
    const { log, applied } = this.#watched(id);
    return { last: log.last, applied, configuration: log.configurationAt(log.last.index) };
  }

  /** Every configuration that a running replica may act on. */
  configurationsInUse(): Configuration[] {
    return [...this.#running.values()].flatMap(({ log, status }) => [
      log.configurationAt(log.last.index),
      log.configurationAt(status.commit),
    ]);
  }

  /** Checks that a replica uses the configuration that its snapshot and log contain. */
  #checkConfiguration({ id, log }: Watched, { configuration }: Claim): void {
    const expected = log.configurationAt(log.last.index);
    const { voters, outgoing, learners } = configuration;
    const ok =
      same(voters, expected.voters) && same(outgoing, expected.outgoing) && same(learners, expected.learners);
    check(ok, 'configuration follows the log', () => {
      return `replica ${id} acts on ${JSON.stringify(configuration)}, its log says ${JSON.stringify(expected)}`;
    });
  }

  #checkClaim(replica: Watched, claim: Claim): void {
    const before = replica.status;
    replica.status = claim;
    check(claim.term >= before.term && claim.commit >= before.commit, 'nothing regresses', () => {
      return `replica ${replica.id} goes from ${show(before)} to ${show(claim)}`;
    });
    if (claim.role === 'leader' && (before.role !== 'leader' || before.term !== claim.term)) {
      this.#checkElected(replica);
    }
    if (claim.commit > before.commit) this.#checkCommit(replica, before);
  }

  /**
   * Checks that no leader truncates its log and no committed entry is removed. `status` is the status after truncating.
   */
  #checkAppendOnly(replica: Watched, status: Claim, truncateFrom: LogIndex | null): void {
    const before = replica.status;
    if (truncateFrom === null || truncateFrom > replica.log.last.index) return;
    check(truncateFrom > before.commit, 'committed entries stay', () => {
      return `replica ${replica.id} removes ${truncateFrom}, commit is ${before.commit}`;
    });
    const led = before.role === 'leader' && status.role === 'leader' && before.term === status.term;
    check(!led, 'leader append-only', () => `leader ${replica.id} removes its entry ${truncateFrom}`);
  }

  #checkHardState(replica: Watched, hardState: HardState): void {
    const { handed } = replica;
    const sameVote = handed.vote === null || hardState.vote === handed.vote;
    const ok =
      hardState.commit >= handed.commit &&
      (hardState.term > handed.term || (hardState.term === handed.term && sameVote));
    check(ok, 'nothing regresses', () => {
      return `replica ${replica.id} writes ${JSON.stringify(hardState)} after ${JSON.stringify(handed)}`;
    });
    replica.handed = hardState;
  }

  /** Checks a new leader: election safety, leader completeness, and that a quorum has stored a vote for it on disk. */
  #checkElected({ id, log, status }: Watched): void {
    const { term } = status;
    this.facts.stateLeader(id, term);
    check(this.#disk(id).hardState.term >= term, 'durable before sent', () => {
      return `replica ${id} leads term ${term}, which is not on its disk`;
    });
    const configuration = this.#configurationOf(log, status);
    check(
      isQuorum(configuration, (voter) => this.facts.voteOf(voter, term) === id),
      'elected by a quorum',
      () => {
        return `replica ${id} leads term ${term} without the votes of a quorum of ${JSON.stringify(configuration)}`;
      },
    );
    // Thesis 4.2.2: a voter may lead although an uncommitted entry removes it.
    const configurations = [configuration, log.configurationAt(status.commit)];
    check(
      configurations.some(({ voters, outgoing }) => voters.includes(id) || outgoing.includes(id)),
      'only voters lead',
      () => `replica ${id} leads term ${term} and is no voter of ${JSON.stringify(configuration)}`,
    );
    const due = this.facts.committed.findLast((entry) => entry.leaderTerm < term);
    check(due === undefined || log.at(due.index)?.hash === due.hash, 'leader completeness', () => {
      return `leader ${id} of term ${term} misses entry ${due?.index}, committed in term ${due?.leaderTerm}`;
    });
  }

  #checkCommit({ id, log, status }: Watched, before: Claim): void {
    const known = this.facts.lastCommitted.index;
    const top = log.at(status.commit);
    check(top !== null, 'snapshot <= applied <= commit <= last', () => {
      return `replica ${id} commits ${status.commit}, its log ends at ${log.last.index}`;
    });
    if (status.commit <= known) {
      this.facts.stateCommitted(id, top);
      return;
    }
    // A leader steps down in the same step in which it commits its own removal.
    const leads = status.role === 'leader' || (before.role === 'leader' && before.term === status.term);
    check(leads, 'only a leader commits first', () => {
      return `${status.role} ${id} takes ${status.commit} for committed, leaders have committed ${known}`;
    });
    check(top.term === status.term, 'a leader commits by entries of its own term', () => {
      return `leader ${id} of term ${status.term} commits entry ${top.index} of term ${top.term}`;
    });
    // Check the last entry known to be committed. Its hash covers all earlier entries, so this checks them too.
    const overlap = log.at(known);
    if (overlap !== null) this.facts.stateCommitted(id, overlap);
    // Use the configuration from before this step: entries appended in the same turn were not in force yet.
    const configuration = this.#configurationOf(log, before);
    check(
      isQuorum(configuration, (voter) => this.#holds(voter, top)),
      'commit on a durable quorum',
      () => {
        return `leader ${id} commits entry ${top.index}, no quorum of ${JSON.stringify(configuration)} holds it`;
      },
    );
    for (let index = known + 1; index <= status.commit; index++) {
      const prefix = log.at(toLogIndex(index));
      check(
        prefix !== null,
        'log without holes',
        () => `leader ${id} commits ${index}, which it does not have`,
      );
      const configuration = log.configurationAt(prefix.index);
      this.facts.commit(prefix, status.term, configuration);
    }
  }

  /** The configuration at the last log index of the given summary, or at the log's end if it was truncated since. */
  #configurationOf(log: LogMirror, { last }: Claim): Configuration {
    return log.configurationAt(toLogIndex(Math.min(log.last.index, last.index)));
  }

  /** Checks that only one change is open at a time, and that the quorums of consecutive configurations overlap. */
  #checkMembershipSteps(replica: Watched, status: Claim, entries: readonly Entry[]): void {
    const own = entries.filter((entry): entry is ConfigurationEntry => {
      return entry.kind === 'configuration' && entry.term === status.term;
    });
    for (const entry of own) {
      const previous = replica.log.configurationBefore(entry.index);
      const from = previous.configuration;
      const to = entry.configuration;
      const learnersOnly = same(from.voters, to.voters) && same(from.outgoing, to.outgoing);
      const enters = from.outgoing.length === 0 && same(to.outgoing, from.voters);
      const leaves = to.outgoing.length === 0 && from.outgoing.length > 0 && same(to.voters, from.voters);
      check(learnersOnly || enters || leaves, 'joint consensus', () => {
        return `leader ${replica.id} goes from ${JSON.stringify(from)} to ${JSON.stringify(to)}`;
      });
      check(previous.index <= status.commit, 'one membership change at a time', () => {
        return `leader ${replica.id} appends the configuration ${entry.index}, ${previous.index} is not committed`;
      });
    }
  }

  #checkAcknowledgement({ from, to, term, match }: AppendAccepted): void {
    const reached = this.facts.durableIn(from, term);
    check(reached >= match, 'durable before sent', () => {
      return `replica ${from} acknowledges ${match} of term ${term}, its disk had ${reached}`;
    });
    const leader = this.#running.get(to);
    const present = leader?.status.role === 'leader' && leader.status.term === term;
    // Skip the comparison if the leader is gone, or if the sender has reached a later term and may hold other entries.
    if (!present || this.#disk(from).hardState.term > term) return;
    const prefix = leader.log.at(match);
    check(prefix !== null && this.#holds(from, prefix), 'acknowledged entries are equal', () => {
      return `replica ${from} acknowledges ${match} to leader ${to}, which has another entry there`;
    });
  }

  #checkAppend(message: AppendRequest): void {
    this.#checkLeads(message);
    const { log, status } = this.#watched(message.from);
    // The sender has stepped down in the same turn, so its log may have changed.
    if (status.term > message.term) return;
    const first = message.entries[0];
    const last = message.entries.at(-1) ?? message.prev;
    const inLog =
      log.termAt(message.prev.index) === message.prev.term && log.termAt(last.index) === last.term;
    check(
      inLog && (first === undefined || first.index === message.prev.index + 1),
      'leaders send their log',
      () => {
        return `replica ${message.from} sends entries ${message.prev.index}..${last.index} that are not its own`;
      },
    );
    check(message.commit <= status.commit, 'leaders send their commit index', () => {
      return `replica ${message.from} announces commit ${message.commit}, its own is ${status.commit}`;
    });
  }

  #checkHeartbeat(message: HeartbeatRequest): void {
    this.#checkLeads(message);
    if (this.#rolledBack.has(message.to)) return;
    const held = this.#disks.get(message.to)?.last.index ?? 0;
    check(message.commit <= held, 'a heartbeat commits what its receiver holds', () => {
      return `leader ${message.from} announces commit ${message.commit} to ${message.to}, which holds ${held}`;
    });
  }

  #checkLeads(message: Message): void {
    check(this.facts.leaderOf(message.term) === message.from, 'only leaders lead', () => {
      return `replica ${message.from} sends ${message.kind} in term ${message.term} that it does not lead`;
    });
  }

  #holds(id: ReplicaId, entry: EntryId): boolean {
    const disk = this.#disks.get(id);
    if (disk === undefined) return false;
    if (entry.index <= disk.base.index) return true;
    return disk.entryAt(entry.index)?.term === entry.term;
  }

  #disk(id: ReplicaId): MemoryStorage {
    const disk = this.#disks.get(id);
    check(disk !== undefined, 'checker', () => `replica ${id} has no disk`);
    return disk;
  }

  #watched(id: ReplicaId): Watched {
    const replica = this.#running.get(id);
    check(replica !== undefined, 'checker', () => `replica ${id} does not run`);
    return replica;
  }

  #committedAt(id: ReplicaId, index: LogIndex): Prefix {
    const committed = this.facts.committedAt(index);
    check(committed !== null, 'state machine safety', () => `replica ${id} starts with ${index} committed`);
    return committed;
  }
}

function same(a: readonly ReplicaId[], b: readonly ReplicaId[]): boolean {
  return a.length === b.length && a.every((id, i) => id === b[i]);
}

function show({ role, term, commit }: Claim): string {
  return `${role} of term ${term} with commit ${commit}`;
}

/**
 * A simulated cluster in one thread: replicas, disks, the network, virtual time and the checker. It only connects the
 * parts; nemesis.ts causes the faults, and simulate.ts decides how long a run lasts. Every event adds a line to the trace,
 * and the hash of the trace identifies the run.
 */

import { createHash } from 'node:crypto';
import { EMPTY_STATE } from '../core/bootstrap.ts';
import type { ReadOutcome } from '../core/effects.ts';
import type { Message } from '../core/messages.ts';
import type { RaftOptions } from '../core/options.ts';
import {
  assertNever,
  type Entry,
  type EntryId,
  type HardState,
  type ReplicaId,
  toLogIndex,
  toReplicaId,
  toTerm,
} from '../core/types.ts';
import type { StateMachine } from '../runtime/state-machine.ts';
import { MemoryStorage } from '../storage/memory-storage.ts';
import { isBehind } from '../transport/rollback-detection.ts';
import { Checker } from './checker.ts';
import { type DiskParameters, SimulatedDisk } from './disk.ts';
import { type NetworkParameters, SimulatedNetwork } from './network.ts';
import type { Random } from './random.ts';
import { check } from './safety-ledger.ts';
import { type Origin, type SimulatedProcess, SimulatedReplica, type Tampering } from './simulated-replica.ts';
import { Timeline } from './timeline.ts';

export interface ClusterParameters {
  readonly voters: number;
  /** Additional replicas, which start with empty disks. */
  readonly learners: number;
  readonly options: RaftOptions;
  readonly network: NetworkParameters;
  readonly disk: DiskParameters;
  readonly snapshotEntries: number;
  readonly snapshotPieceMsMax: number;
  readonly drainsLate: boolean;
}

/**
 * Trace lines are hashed in blocks of this many characters, because a hash call for each line would cost more than the
 * hashing itself.
 */
const HASHED_AT_ONCE = 16_384;

export interface ClusterHooks {
  readonly machine: (process: SimulatedProcess) => StateMachine<unknown>;
  readonly tampering: Tampering;
  readonly onTrace: (line: string) => void;
}

export class SimulatedCluster {
  readonly timeline: Timeline = new Timeline();
  readonly checker: Checker = new Checker();
  readonly network: SimulatedNetwork<Origin>;
  readonly replicas: Map<ReplicaId, SimulatedReplica> = new Map();
  /** Called with the outcome of each read. After a confirmed read the state machine may be queried. */
  onRead: (id: ReplicaId, outcome: ReadOutcome) => void = () => {};
  /**
   * The replicas that belong to the cluster from the application's point of view. A host that lost its disk comes back
   * under a new id.
   */
  readonly members: Set<ReplicaId> = new Set();
  /** The pairs of processes that have a session. */
  readonly #sessions = new Set<string>();
  readonly #parameters: ClusterParameters;
  readonly #hooks: ClusterHooks;
  readonly #random: Random;
  readonly #hash = createHash('sha256');
  #unhashed = '';

  constructor(parameters: ClusterParameters, hooks: ClusterHooks, random: Random) {
    this.#parameters = parameters;
    this.#hooks = hooks;
    this.#random = random;
    this.network = new SimulatedNetwork({
      timeline: this.timeline,
      random: random.fork(),
      parameters: parameters.network,
      deliver: (message, origin) => this.#deliver(message, origin),
    });
    this.#bootstrap();
  }

  /** The total number of inputs that the Raft cores of all replicas have handled. */
  get steps(): number {
    return this.replicas.values().reduce((sum, replica) => sum + replica.steps, 0);
  }

  get up(): SimulatedReplica[] {
    return [...this.replicas.values()].filter((replica) => replica.isUp);
  }

  /** The running leader with the highest term. */
  get leader(): SimulatedReplica | null {
    let leader: SimulatedReplica | null = null;
    for (const replica of this.up) {
      if (replica.status?.role !== 'leader') continue;
      if (leader?.status == null || replica.status.term > leader.status.term) leader = replica;
    }
    return leader;
  }

  /** Starts a replica with an empty disk and a new id. */
  addFresh(): SimulatedReplica {
    const replica = this.#add(toReplicaId(this.replicas.size + 1), EMPTY_STATE.hardState, []);
    replica.start();
    return replica;
  }

  /** Removes a replica whose disk is lost or damaged. Its host comes back as a new replica. */
  retire(replica: SimulatedReplica): void {
    if (replica.disk.lost) return;
    this.trace(`retire ${replica.id}`);
    replica.crash();
    replica.disk.lose();
    const fresh = this.addFresh();
    if (this.members.delete(replica.id)) this.members.add(fresh.id);
  }

  /** Stops a replica permanently after its peers have refused it because its disk is an older copy. */
  #rolledBack(replica: SimulatedReplica): void {
    check(replica.disk.isRolledBack, 'a peer that lost nothing is believed', () => {
      return `replica ${replica.id} is refused, but its disk was never put back`;
    });
    this.timeline.after(0, () => this.retire(replica));
  }

  trace(line: string): void {
    const stamped = `${this.timeline.now} ${line}`;
    this.#unhashed += `${stamped}\n`;
    if (this.#unhashed.length >= HASHED_AT_ONCE) this.#hashTrace();
    this.#hooks.onTrace(stamped);
  }

  #hashTrace(): void {
    this.#hash.update(this.#unhashed);
    this.#unhashed = '';
  }

  /** Returns the hash of the trace. Call it only once, at the end. */
  traceHash(): string {
    this.#hashTrace();
    return this.#hash.digest('hex');
  }

  /** Creates the first voters with one committed entry that names them. Learners start empty. */
  #bootstrap(): void {
    const term = toTerm(1);
    const index = toLogIndex(1);
    const ids = Array.from({ length: this.#parameters.voters + this.#parameters.learners }, (_, i) => {
      return toReplicaId(i + 1);
    });
    const voters = ids.slice(0, this.#parameters.voters);
    const learners = ids.slice(this.#parameters.voters);
    const genesis: Entry[] = [
      { kind: 'configuration', term, index, configuration: { voters, outgoing: [], learners } },
    ];
    this.checker.genesis(genesis);
    for (const id of voters) this.#add(id, { term, vote: null, commit: index }, genesis);
    for (const id of learners) this.#add(id, EMPTY_STATE.hardState, []);
    for (const id of ids) this.members.add(id);
    for (const replica of this.replicas.values()) replica.start();
  }

  #add(id: ReplicaId, hardState: HardState, entries: readonly Entry[]): SimulatedReplica {
    const storage = new MemoryStorage({ hardState, snapshot: null, entries });
    this.checker.addDisk(id, storage);
    const disk = new SimulatedDisk(id, storage, {
      timeline: this.timeline,
      random: this.#random.fork(),
      parameters: this.#parameters.disk,
      durable: (batches) => this.checker.durable(id, batches),
    });
    const replica = new SimulatedReplica({
      id,
      disk,
      options: this.#parameters.options,
      machine: this.#hooks.machine,
      snapshotEntries: this.#parameters.snapshotEntries,
      snapshotPieceMsMax: this.#parameters.snapshotPieceMsMax,
      drainsLate: this.#parameters.drainsLate,
      timeline: this.timeline,
      random: this.#random.fork(),
      checker: this.checker,
      tampering: this.#hooks.tampering,
      send: (message, origin) => this.network.send(message, origin),
      onRead: (outcome) => this.onRead(id, outcome),
      damaged: () => this.retire(replica),
      trace: (line) => this.trace(line),
    });
    this.replicas.set(id, replica);
    return replica;
  }

  #deliver(message: Message, origin: Origin): void {
    const from = this.replicas.get(message.from);
    const to = this.replicas.get(message.to);
    if (from === undefined || to === undefined) return;
    if (this.#parameters.disk.hasDatabase && !this.#connect(from, origin.life, to)) return;
    this.trace(describeMessage(message));
    to.deliver(message, origin);
  }

  /**
   * Returns true if a message that `from` sent reaches `to`; `startCount` is the sender's start count when it sent.
   * Opens a session if necessary, which is possible only while both processes run. As in the real transport, the
   * handshake refuses a replica whose disk is behind the position that its peer knows.
   */
  #connect(from: SimulatedReplica, startCount: number, to: SimulatedReplica): boolean {
    const session = `${from.id}.${startCount} ${to.id}.${to.life}`;
    if (this.#sessions.has(session)) return true;
    if (!from.isUp || from.life !== startCount || !to.isUp) return false;
    const outdated = [from, to].find((one) =>
      isBehind(one.disk.position, (one === from ? to : from).seen(one.id)),
    );
    if (outdated !== undefined) {
      this.#rolledBack(outdated);
      return false;
    }
    this.#sessions.add(session).add(`${to.id}.${to.life} ${from.id}.${startCount}`);
    return true;
  }
}

export function describeMessage(message: Message): string {
  return `${message.kind} ${message.from}>${message.to} t${message.term} ${details(message)}`;
}

function details(message: Message): string {
  switch (message.kind) {
    case 'pre-vote-request':
      return `next t${message.nextTerm} last ${id(message.last)}`;
    case 'pre-vote-response':
      return `next t${message.nextTerm} ${message.granted ? 'granted' : 'refused'}`;
    case 'vote-request':
      return `last ${id(message.last)}`;
    case 'vote-response':
      return message.granted ? 'granted' : 'refused';
    case 'append-request':
      return `prev ${id(message.prev)} entries ${message.entries.length} commit ${message.commit}`;
    case 'append-accepted':
      return `match ${message.match}`;
    case 'append-rejected':
      return `rejected ${message.rejected} hint ${id(message.hint)}`;
    case 'heartbeat-request':
      return `#${message.sequence} commit ${message.commit}`;
    case 'heartbeat-response':
      return `#${message.sequence} last ${message.lastIndex}`;
    case 'snapshot-chunk':
      return `last ${id(message.meta.last)} bytes ${message.offset}+${message.data.length} of ${message.size}`;
    case 'snapshot-received':
      return `last ${id(message.last)} bytes ${message.received}`;
    case 'timeout-now':
      return '';
    default:
      return assertNever(message);
  }
}

/** Formats an entry id as `index@term`. */
function id(entry: EntryId): string {
  return `${entry.index}@${entry.term}`;
}

/**
 * Clients of a simulated cluster, and the history of what they saw. They ask any replica that claims to lead, wait for
 * what a real program would wait for, and continue after a while without an answer.
 */
import type { ReadOutcome } from '../../../raft/core/effects.ts';
import { assert, type CommandEntry, type EntryId, type ReplicaId } from '../../../raft/core/types.ts';
import type { SimulatedCluster } from '../../../raft/sim/cluster.ts';
import type { Random } from '../../../raft/sim/random.ts';
import { simulate, TICK_MS } from '../../../raft/sim/simulate.ts';
import type { SimulatedReplica } from '../../../raft/sim/simulated-replica.ts';
import type { History } from '../../support/linearizability/clients.ts';
import { encodeOp, KeyValueMachine } from '../../support/linearizability/key-value-machine.ts';
import type { KeyValueOp, KeyValueResult } from '../../support/linearizability/key-value-model.ts';
import { verdictOn } from '../../support/linearizability/verdict.ts';

type Reading =
  | 'read-index'
  /** The deliberate mistake: a leader answers from what it holds, without asking whether it still leads. */
  | 'local';

/** The clients move to new keys at this interval, because a key with a short history is checked faster. */
const ERA_MS = 1_000;
const KEYS_PER_ERA = 3;
const PAUSE_MS_MAX = 20;
const ANSWER_MS_MAX = 3_000;
const TICKS = 300;
const CLIENTS = 8;

/** An operation of the history, whose result is filled in later. */
type Called = Omit<History[number], 'returned'> & { returned: History[number]['returned'] };

/** Stands for the result of `readIndex` in a read that skips it. */
const LOCAL = { kind: 'pending', id: -1 } as const;

/** Runs one seed with clients. Returns the verdict on their history and the number of answered operations. */
export function simulateHistory(seed: number, reading: Reading): { verdict: string; answered: number } {
  let clients: SimulatedClients | undefined;
  let cluster: SimulatedCluster | undefined;
  const { violation } = simulate({
    seed,
    ticks: TICKS,
    machine: () => new ServingMachine(),
    // The simulator's own writes go to a key that no client uses, so they are not part of the history.
    command: (_, count) => encodeOp({ kind: 'put', key: 'simulation', value: count }),
    actors: (simulated, random) => {
      cluster = simulated;
      clients = new SimulatedClients(simulated, random, reading);
    },
  });
  if (violation !== null) throw new Error(`seed ${seed}: ${violation.message}`);
  const machine = cluster?.leader?.machine;
  if (clients === undefined || !(machine instanceof ServingMachine)) throw new Error('no leader in the end');
  clients.readAll(machine);
  const { history } = clients;
  const answered = history.filter(({ returned }) => returned !== null).length;
  return { verdict: verdictOn(history), answered };
}

/** The state machine of one simulated process. Like RaftNode, it answers the clients that wait for a command or a read. */
class ServingMachine extends KeyValueMachine {
  readonly #commands = new Map<
    number,
    { readonly id: EntryId; readonly done: (result: KeyValueResult) => void }
  >();
  readonly #reads = new Map<number, () => void>();

  override apply(entry: CommandEntry): KeyValueResult {
    const result = super.apply(entry);
    const waiting = this.#commands.get(entry.index);
    this.#commands.delete(entry.index);
    if (waiting?.id.term === entry.term) waiting.done(result);
    return result;
  }

  awaitCommand(id: EntryId, done: (result: KeyValueResult) => void): void {
    this.#commands.set(id.index, { id, done });
  }

  awaitRead(id: number, confirmed: () => void): void {
    this.#reads.set(id, confirmed);
  }

  settleRead({ id, kind }: ReadOutcome): void {
    if (kind === 'confirmed') this.#reads.get(id)?.();
    this.#reads.delete(id);
  }
}

class SimulatedClients {
  /** The operations that clients have called; `returned` is null while an operation's outcome is unknown. */
  readonly history: Called[] = [];
  readonly #cluster: SimulatedCluster;
  readonly #random: Random;
  readonly #reading: Reading;
  /** The id of the last confirmed read. A sole voter confirms a read before `readIndex` has returned the id. */
  #confirmedAtOnce: number | null = null;
  /** The last value that was written. Each value is written once, so a read shows which write it saw. */
  #values = 0;
  #lastMs = 0;
  #order = 0;

  constructor(cluster: SimulatedCluster, random: Random, reading: Reading) {
    this.#cluster = cluster;
    this.#random = random;
    this.#reading = reading;
    cluster.onRead = (id, outcome) => this.#settleRead(id, outcome);
    for (let n = 0; n < CLIENTS; n++) this.#pause(`c${n}`);
  }

  /** Adds a read of every key to the history. For the end of a run, when all replicas have the state of `machine`. */
  readAll(machine: KeyValueMachine): void {
    for (const key of new Set(this.history.map(({ op }) => op.key))) {
      const calledAt = this.#now();
      this.history.push({
        client: 'reader',
        op: { kind: 'get', key },
        calledAt,
        returned: { at: this.#now(), result: machine.get(key) },
      });
    }
  }

  #pause(client: string): void {
    this.#cluster.timeline.after(this.#random.integer(1, PAUSE_MS_MAX), () => this.#next(client));
  }

  #next(client: string): void {
    if (this.#cluster.timeline.now >= TICKS * TICK_MS) return;
    const leader = this.#random.pick(this.#cluster.up.filter((replica) => replica.leads));
    const machine = leader?.machine;
    if (leader === undefined || !(machine instanceof ServingMachine)) {
      this.#pause(client);
      return;
    }
    const op = this.#draw(client, machine);
    if (op.kind === 'get') this.#get(client, op, leader, machine);
    else this.#write(client, op, leader, machine);
  }

  #write(client: string, op: KeyValueOp, leader: SimulatedReplica, machine: ServingMachine): void {
    const calledAt = this.#now();
    const outcome = leader.propose(encodeOp(op));
    if (outcome !== null && outcome.kind !== 'appended') {
      this.#pause(client);
      return;
    }
    const done = this.#record({ client, op, calledAt, returned: null });
    // Without an outcome the process is paused. It takes the command when it resumes, and the client never learns of it.
    if (outcome !== null) machine.awaitCommand(outcome.id, done);
  }

  #get(client: string, op: KeyValueOp, leader: SimulatedReplica, machine: ServingMachine): void {
    const calledAt = this.#now();
    this.#confirmedAtOnce = null;
    const outcome = this.#reading === 'local' && !leader.isPaused ? LOCAL : leader.readIndex();
    if (outcome?.kind !== 'pending') {
      this.#pause(client);
      return;
    }
    const done = this.#record({ client, op, calledAt, returned: null });
    const isConfirmed = outcome === LOCAL || this.#confirmedAtOnce === outcome.id;
    if (isConfirmed) done(machine.get(op.key));
    else machine.awaitRead(outcome.id, () => done(machine.get(op.key)));
  }

  #settleRead(id: ReplicaId, outcome: ReadOutcome): void {
    const replica = this.#cluster.replicas.get(id);
    const machine = replica?.machine;
    if (!(machine instanceof ServingMachine)) return;
    if (outcome.kind === 'confirmed') {
      const applied = replica?.status?.applied ?? 0;
      assert(applied >= outcome.index, `read at ${outcome.index} is confirmed where ${applied} is applied`);
      this.#confirmedAtOnce = outcome.id;
    }
    machine.settleRead(outcome);
  }

  /** Adds an operation to the history and returns the callback for its result. A result counts even after the client gave up. */
  #record(operation: Called): (result: KeyValueResult) => void {
    this.history.push(operation);
    let isWaiting = true;
    const goOn = (): void => {
      if (isWaiting) this.#pause(operation.client);
      isWaiting = false;
    };
    this.#cluster.timeline.after(ANSWER_MS_MAX, goOn);
    return (result) => {
      operation.returned = { at: this.#now(), result };
      goOn();
    };
  }

  /** The simulated time in milliseconds. A fraction orders the events within one millisecond. */
  #now(): number {
    const { now } = this.#cluster.timeline;
    this.#order = now === this.#lastMs ? this.#order + 1 : 0;
    this.#lastMs = now;
    return now + this.#order / 1e4;
  }

  #draw(client: string, machine: KeyValueMachine): KeyValueOp {
    const era = Math.floor(this.#cluster.timeline.now / ERA_MS);
    const key = `${era}/${this.#random.integer(1, KEYS_PER_ERA)}`;
    const chance = this.#random.next();
    if (chance < 0.4) return { kind: 'get', key };
    if (chance < 0.65) return { kind: 'put', key, value: ++this.#values };
    if (chance < 0.85) return { kind: 'cas', key, expected: machine.get(key), value: ++this.#values };
    return { kind: 'add', key: `count/${client}` };
  }
}

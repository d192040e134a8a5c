/** Replicas in one process, with a network, disks and an observable state machine in memory. */
import { setImmediate as nextTurn } from 'node:timers/promises';
import { onTestFinished, vi } from 'vitest';
import type { InitialState } from '../../../raft/core/bootstrap.ts';
import type { RaftOptions } from '../../../raft/core/options.ts';
import {
  type CommandEntry,
  type ReplicaId,
  toLogIndex,
  toReplicaId,
  toTerm,
} from '../../../raft/core/types.ts';
import { RaftNode, type RaftNodeOptions } from '../../../raft/runtime/node.ts';
import type { StateMachine } from '../../../raft/runtime/state-machine.ts';
import { MemoryStorage } from '../../../raft/storage/memory-storage.ts';
import { MemoryNetwork } from '../../../raft/transport/memory-network.ts';
import type { Transport } from '../../../raft/transport/transport.ts';

/** Short timeouts, with a reserve for a busy machine. */
export const FAST: Partial<RaftOptions> = {
  heartbeatMs: 30,
  learnerHeartbeatMs: 60,
  electionTimeoutMsMin: 250,
  electionTimeoutMsMax: 500,
};

/** Keeps every command. The result is the number of commands. */
export class Journal implements StateMachine<number> {
  commands: string[] = [];

  apply(entry: CommandEntry): number {
    this.commands.push(Buffer.from(entry.payload).toString());
    return this.commands.length;
  }

  snapshot(): Iterable<Uint8Array> {
    return [Buffer.from(JSON.stringify(this.commands))];
  }

  restore(data: Uint8Array): void {
    this.commands = JSON.parse(Buffer.from(data).toString());
  }
}

/** The initial state of a cluster in which all of `voters` vote from the first entry on. */
export function genesis(voters: readonly ReplicaId[]): InitialState {
  const [term, index] = [toTerm(1), toLogIndex(1)];
  const configuration = { voters, outgoing: [], learners: [] };
  const entries = [{ kind: 'configuration', term, index, configuration }] as const;
  return { hardState: { term, vote: null, commit: index }, snapshot: null, entries };
}

export interface Running {
  readonly id: ReplicaId;
  readonly node: RaftNode<number>;
  readonly journal: Journal;
  readonly storage: MemoryStorage;
  readonly errors: Error[];
}

type Settings = Pick<RaftNodeOptions<number>, 'options' | 'snapshots'>;

export class Replicas implements AsyncDisposable {
  readonly network: MemoryNetwork = new MemoryNetwork();
  readonly running: Map<ReplicaId, Running> = new Map();
  #settings: Settings = {};

  /**
   * Starts a cluster of `size` voters and commits the command `first`. For the rest of the test each turn of the event
   * loop takes one millisecond of fake time, so that timeouts cost no waiting and a busy machine causes no election.
   */
  static async of(size: number, settings: Settings = {}): Promise<Replicas> {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
    const tick = (): void => {
      clock = setImmediate(tick);
      vi.advanceTimersByTime(1);
    };
    let clock = setImmediate(tick);
    onTestFinished(() => {
      clearImmediate(clock);
      vi.useRealTimers();
    });
    const replicas = new Replicas();
    replicas.#settings = settings;
    const ids = Array.from({ length: size }, (_, i) => toReplicaId(i + 1));
    for (const id of ids) await replicas.start(id, new MemoryStorage(genesis(ids)));
    await replicas.commit('first');
    return replicas;
  }

  async start(
    id: ReplicaId,
    storage: MemoryStorage,
    transport: Transport = this.network.transport(id),
  ): Promise<Running> {
    const journal = new Journal();
    const errors: Error[] = [];
    const node = await RaftNode.start({
      ...this.#settings,
      id,
      options: { ...FAST, ...this.#settings.options },
      storage,
      transport,
      stateMachine: journal,
      onFatal: (error) => errors.push(error),
    });
    const running = { id, node, journal, storage, errors };
    this.running.set(id, running);
    return running;
  }

  get(id: ReplicaId): Running {
    const running = this.running.get(id);
    if (running === undefined) throw new Error(`replica ${id} does not run`);
    return running;
  }

  /** Stops a replica as kill -9 would, and returns its disk. */
  async kill(id: ReplicaId): Promise<MemoryStorage> {
    const { storage, node } = this.get(id);
    const disk = storage.reopened();
    this.running.delete(id);
    this.network.transport(id).onMessage = () => undefined;
    storage.failWrites(new Error('the process is dead'));
    await node.close();
    return disk;
  }

  /** Waits for a leader and returns the one with the latest term. */
  async leader(except: readonly ReplicaId[] = []): Promise<Running> {
    for (;;) {
      const leaders = [...this.running.values()]
        .filter(({ id, node }) => !except.includes(id) && node.status().role === 'leader')
        .toSorted((a, b) => b.node.status().term - a.node.status().term);
      if (leaders[0] !== undefined) return leaders[0];
      await this.#transition();
    }
  }

  /** Proposes at the present leader, repeatedly, until the command is applied. */
  async commit(command: string, except: readonly ReplicaId[] = []): Promise<number> {
    for (;;) {
      const { node } = await this.leader(except);
      const outcome = await node.propose(Buffer.from(command));
      if (outcome.kind === 'applied') return outcome.result;
      await nextTurn();
    }
  }

  /** Resolves at the next change of role, term or leader of any replica. */
  #transition(): Promise<void> {
    return new Promise((resolve) => {
      const ends = [...this.running.values()].map(({ node }) =>
        node.onTransition(() => {
          for (const end of ends) end();
          resolve();
        }),
      );
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.running.values()].map(({ node }) => node.close()));
  }
}

/** Resolves when `condition` is true. For conditions that need only some turns of the event loop, or fake time. */
export async function until(condition: () => boolean): Promise<void> {
  while (!condition()) await nextTurn();
}

/** Resolves when the replica has applied `count` commands. */
export function applied({ node, journal }: Running, count: number): Promise<void> {
  return new Promise((resolve) => {
    if (journal.commands.length >= count) {
      resolve();
      return;
    }
    const end = node.onApplied(() => {
      if (journal.commands.length < count) return;
      end();
      resolve();
    });
  });
}

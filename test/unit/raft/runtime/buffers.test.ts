/** A state machine gets its bytes as a Buffer of its own, wherever they come from. */
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import {
  bootstrapState,
  type CommandEntry,
  LevelStorage,
  MemoryNetwork,
  MemoryStorage,
  RaftNode,
  type RaftStorage,
  replay,
  type StateMachine,
  surveySurvivor,
  toReplicaId,
} from '../../../../raft/index.ts';
import { simulate } from '../../../../raft/sim/index.ts';
import { applied, FAST, Journal, Replicas, until } from '../../../support/raft/replicas.ts';

/** Reads its input with `toString`, and then overwrites it through `slice`, which is a view for a Buffer. */
class Words implements StateMachine<void> {
  text = '';
  restores = 0;

  apply({ payload }: CommandEntry): void {
    this.text += payload.toString();
    payload.slice().fill(0);
  }

  snapshot(): Iterable<Uint8Array> {
    return [Buffer.from(this.text)];
  }

  restore(data: Uint8Array): void {
    this.text = data.toString();
    this.restores += 1;
    data.slice().fill(0);
  }
}

const id = toReplicaId(1);

/** Each function creates a storage, and returns a function that opens it as a restarted process would. */
const STORAGES: Readonly<Record<string, () => Promise<() => Promise<RaftStorage>>>> = {
  async MemoryStorage() {
    let storage = new MemoryStorage(bootstrapState(id));
    return async () => {
      storage = storage.reopened();
      return storage;
    };
  },
  async LevelStorage() {
    const directory = await mkdtemp(join(tmpdir(), 'tsflannel-buffers-'));
    onTestFinished(() => rm(directory, { recursive: true }));
    const [path, identity] = [join(directory, 'raft'), { cluster: 'words', replica: id }];
    await (await LevelStorage.create(path, identity, bootstrapState(id))).close();
    return () => LevelStorage.open(path, identity);
  },
};

it('apply gets a Buffer on the leader and on its followers', async () => {
  await using replicas = await Replicas.of(3);
  using apply = vi.spyOn(Journal.prototype, 'apply');
  await (await replicas.leader()).node.propose(new TextEncoder().encode('hello'));
  for (const running of replicas.running.values()) await applied(running, 2);
  const texts = apply.mock.calls.map(([{ payload }]) => payload.toString());
  expect(texts.filter((text) => text !== 'first')).toEqual(['hello', 'hello', 'hello']);
});

it.each(Object.entries(STORAGES))(
  'the state machine receives Buffers after a restart and a replay from %s',
  async (_, create) => {
    const open = await create();
    const run = async (words: readonly string[], entries: number): Promise<Words> => {
      await using storage = await open();
      const stateMachine = new Words();
      await using node = await RaftNode.start({
        id,
        options: FAST,
        snapshots: { entries, logRatio: 0 },
        storage,
        transport: new MemoryNetwork().transport(id),
        stateMachine,
        onFatal: (error) => expect.unreachable(error.message),
      });
      await until(() => node.status().role === 'leader');
      for (const word of words) await node.propose(Buffer.from(word));
      if (entries === 1) await until(() => node.counters.snapshotsMade > 0);
      return stateMachine;
    };
    await run(['in the ', 'snapshot, '], 1);
    await run(['in the log'], 1_000);
    const expected = { text: 'in the snapshot, in the log', restores: 1 };
    expect(await run([], 1_000)).toEqual(expected);
    await using storage = await open();
    const survivor = surveySurvivor(await storage.load(), { discardUncommitted: false });
    for (const machine of [new Words(), new Words()]) {
      replay(survivor, machine);
      expect(machine).toEqual(expected);
    }
  },
);

it('the simulator gives Buffers to apply and restore', () => {
  const machines: Words[] = [];
  const machine = (): Words => machines[machines.push(new Words()) - 1] ?? expect.unreachable();
  const command = (): Uint8Array => new TextEncoder().encode('a');
  for (const seed of [1, 2]) expect(simulate({ seed, ticks: 300, machine, command }).violation).toBeNull();
  expect(machines.some(({ restores }) => restores > 0)).toBe(true);
  expect(machines.map(({ text }) => text).join('')).toMatch(/^a+$/);
});

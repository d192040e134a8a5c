/** What a state machine is given: the same bytes on every replica, whatever the caller does. */
import { expect, it } from 'vitest';
import { type CommandEntry, toReplicaId } from '../../../../raft/core/types.ts';
import { RaftNode } from '../../../../raft/runtime/node.ts';
import { makeSnapshot } from '../../../../raft/runtime/snapshotter.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { MemoryNetwork } from '../../../../raft/transport/memory-network.ts';
import { applied, FAST, genesis, Journal, Replicas, until } from '../../../support/raft/replicas.ts';

it('a proposed command is copied, so the caller can reuse its buffer immediately', async () => {
  await using replicas = await Replicas.of(3);
  const { node } = await replicas.leader();
  const pool = Buffer.alloc(2);
  const outcomes = ['aa', 'bb', 'cc'].map((word) => {
    pool.write(word);
    return node.propose(pool);
  });
  pool.fill('x');
  expect((await Promise.all(outcomes)).map(({ kind }) => kind)).toEqual(['applied', 'applied', 'applied']);
  for (const running of replicas.running.values()) {
    await applied(running, 4);
    expect(running.journal.commands).toEqual(['first', 'aa', 'bb', 'cc']);
  }
});

it('a command that is not bytes is rejected, and the replica keeps running', async () => {
  await using replicas = await Replicas.of(3);
  const { node } = await replicas.leader();
  await expect(node.propose('text' as unknown as Uint8Array)).rejects.toThrow('must be a Uint8Array');
  await replicas.commit('second');
});

it('a snapshot can be supplied in pieces that reuse one buffer', async () => {
  function* pieces(): Generator<Uint8Array> {
    const pool = Buffer.alloc(1);
    for (const letter of 'abc') {
      pool.write(letter);
      yield pool;
    }
  }
  const last = { term: 1, index: 1 } as CommandEntry;
  const meta = { last, configuration: { voters: [], outgoing: [], learners: [] } };
  const snapshot = await makeSnapshot(meta, pieces(), () => false);
  expect(Buffer.from(snapshot?.data ?? []).toString()).toBe('abc');
});

it('no command is applied while a snapshot is serialized, unless the state machine allows it', async () => {
  class Slow extends Journal {
    readonly seen: number[] = [];
    readonly hasStableSnapshots: boolean;

    constructor(hasStableSnapshots: boolean) {
      super();
      this.hasStableSnapshots = hasStableSnapshots;
    }

    override *snapshot(): Generator<Uint8Array> {
      for (let piece = 0; piece < 20; piece++) {
        this.seen.push(this.commands.length);
        yield Uint8Array.of(piece);
      }
    }
  }
  for (const isStable of [false, true]) {
    const id = toReplicaId(1);
    const storage = new MemoryStorage(genesis([id]));
    const stateMachine = new Slow(isStable);
    const node = await RaftNode.start({
      id,
      options: FAST,
      snapshots: { entries: 5 },
      storage,
      transport: new MemoryNetwork().transport(id),
      stateMachine,
      onFatal: (error) => expect.unreachable(error.message),
    });
    await until(() => node.status().role === 'leader');
    for (let i = 0; i < 60; i++) expect((await node.propose(Uint8Array.of(i))).kind).toBe('applied');
    await until(() => stateMachine.seen.length >= 20);
    expect(new Set(stateMachine.seen.slice(0, 20)).size > 1).toBe(isStable);
    await node.close();
  }
});

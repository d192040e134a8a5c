/**
 * A learner that is many thousand entries behind, over real sockets and databases. It gets a snapshot in many chunks and
 * the newer entries while the leader continues to take commands, even if its connection is cut repeatedly.
 */
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { bootstrapState, EMPTY_STATE, type InitialState } from '../../../../raft/core/bootstrap.ts';
import type { CommandEntry } from '../../../../raft/core/types.ts';
import { RaftNode } from '../../../../raft/runtime/node.ts';
import type { StateMachine } from '../../../../raft/runtime/state-machine.ts';
import { LevelStorage } from '../../../../raft/storage/level.ts';
import { scaled } from '../../../support/long-run.ts';
import type { Member } from '../../../support/raft/members.ts';
import { connectedPair, eventually } from '../../../support/raft/pairs.ts';

const ENTRIES = scaled(100_000);
const KEYS_A_PIECE = 1_000;
const CUTS = 3;
const OPTIONS = { snapshotChunkBytes: 4_096, maxSnapshotInflightBytes: 16_384 };

/** Keeps every command, so that the snapshot is large. */
class Ledger implements StateMachine<number> {
  rows: string[] = [];

  apply({ payload }: CommandEntry): number {
    return this.rows.push(Buffer.from(payload).toString());
  }

  *snapshot(): Iterable<Uint8Array> {
    const { rows } = this;
    const end = rows.length;
    for (let from = 0; from < end; from += KEYS_A_PIECE) {
      yield Buffer.from(`${rows.slice(from, Math.min(end, from + KEYS_A_PIECE)).join('\n')}\n`);
    }
  }

  restore(data: Uint8Array): void {
    this.rows = Buffer.from(data).toString().split('\n').slice(0, -1);
  }
}

async function startReplica({ id, transport }: Member, initial: InitialState) {
  const directory = await mkdtemp(join(tmpdir(), 'catch-up-'));
  const storage = await LevelStorage.create(directory, { cluster: 'test', replica: id }, initial);
  const ledger = new Ledger();
  const onFatal = (error: Error): void => expect.unreachable(error.message);
  const node = await RaftNode.start({
    id,
    options: OPTIONS,
    storage,
    transport,
    stateMachine: ledger,
    onFatal,
  });
  onTestFinished(async () => {
    await node.close();
    await storage.close();
    await rm(directory, { recursive: true });
  });
  return { node, ledger };
}

it('a lagging replica catches up while the cluster keeps serving requests', {
  timeout: 180_000,
}, async () => {
  const { a, b } = await connectedPair();
  const leader = await startReplica(a, bootstrapState(a.id));
  const learner = await startReplica(b, EMPTY_STATE);
  await eventually(() => expect(leader.node.status().role).toBe('leader'));

  let next = 0;
  const write = async (writers: number, isEnough: () => boolean): Promise<void> => {
    const writer = async (): Promise<void> => {
      while (!isEnough()) {
        const { kind } = await leader.node.propose(Buffer.from(`row ${next++} of the ledger`));
        if (kind !== 'busy') expect(kind).toBe('applied');
      }
    };
    await Promise.all(Array.from({ length: writers }, writer));
  };
  await write(512, () => next >= ENTRIES);

  let chunks = 0;
  const receive = b.transport.onMessage;
  b.transport.onMessage = (message) => {
    receive(message);
    if (message.kind !== 'snapshot-chunk') return;
    chunks += 1;
    if (chunks % 10 === 0 && chunks <= 10 * CUTS) b.transport.disconnect(a.id);
  };
  const before = leader.ledger.rows.length;
  const change = leader.node.changeConfiguration({ voters: [a.id], learners: [b.id] });
  await write(4, () => learner.ledger.rows.length >= before);
  expect((await change).kind).toBe('applied');
  expect(chunks).toBeGreaterThan(10 * CUTS);
  expect(leader.ledger.rows.length).toBeGreaterThan(before + 4);
  await eventually(() => expect(learner.ledger.rows.length).toBe(leader.ledger.rows.length));
  expect(learner.ledger.rows).toEqual(leader.ledger.rows);
});

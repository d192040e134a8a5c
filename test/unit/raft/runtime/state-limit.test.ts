/** A state that reaches its limit: commands are refused, and no replica stops. */
import { expect, it, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { SNAPSHOT_ENTRIES } from '../../../../raft/limits.ts';
import { RaftNode } from '../../../../raft/runtime/node.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { MemoryNetwork } from '../../../../raft/transport/memory-network.ts';
import { FAST, genesis, Journal, until } from '../../../support/raft/replicas.ts';

const one = toReplicaId(1);
const LIMIT = 20_000;

/** `clear` empties the list. */
class Clearable extends Journal {
  override apply(entry: Parameters<Journal['apply']>[0]): number {
    const size = super.apply(entry);
    if (this.commands.at(-1) === 'clear') this.commands = [];
    return size;
  }
}

async function start(storage: MemoryStorage, maxSnapshotBytes = LIMIT) {
  const errors: Error[] = [];
  const node = await RaftNode.start({
    id: one,
    options: { ...FAST, maxSnapshotBytes },
    storage,
    transport: new MemoryNetwork().transport(one),
    stateMachine: new Clearable(),
    onFatal: (error) => errors.push(error),
  });
  await new Promise((resolve) => node.onTransition(({ role }) => role === 'leader' && resolve(role)));
  return { node, errors };
}

/** Proposes in groups until a command is refused, and returns the refusal. */
async function fill(node: RaftNode<number>) {
  for (let group = 0; group < 10; group++) {
    const proposals = Array.from({ length: SNAPSHOT_ENTRIES }, () =>
      node.propose(Buffer.from('x'.repeat(50))),
    );
    const refused = (await Promise.all(proposals)).find(({ kind }) => kind !== 'applied');
    if (refused !== undefined) return refused;
    await until(() => node.counters.snapshotsMade > group);
  }
  throw new Error('nothing was refused');
}

it('at the state size limit, only shrinking commands are accepted until there is room again', async () => {
  const disk = new MemoryStorage(genesis([one]));
  const { node, errors } = await start(disk);
  const refusal = await fill(node);
  expect(refusal).toMatchObject({
    kind: 'too-large',
    reason: expect.stringContaining('limit of 20000 bytes'),
  });
  expect(await node.propose(Buffer.from('clear'), { shrinksState: true })).toMatchObject({ kind: 'applied' });
  await vi.waitFor(
    async () => expect(await node.propose(Buffer.from('y'))).toMatchObject({ kind: 'applied' }),
    15_000,
  );
  expect(errors).toEqual([]);
  await node.close();
});

it('a replica starts with a state above the size limit, and resumes when the limit is raised', async () => {
  const disk = new MemoryStorage(genesis([one]));
  const first = await start(disk);
  await fill(first.node);
  await until(() => disk.snapshot !== null);
  await first.node.close();
  const again = await start(disk.reopened());
  expect(await again.node.propose(Buffer.from('y'))).toMatchObject({ kind: 'too-large' });
  await again.node.close();
  const raised = await start(disk.reopened(), 100 * LIMIT);
  expect(await raised.node.propose(Buffer.from('y'))).toMatchObject({ kind: 'applied' });
  expect([...first.errors, ...again.errors, ...raised.errors]).toEqual([]);
  await raised.node.close();
});

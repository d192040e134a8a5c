import { describe, expect, it, vi } from 'vitest';
import { EMPTY_STATE } from '../../../../raft/core/bootstrap.ts';
import { InvariantError, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { CLOSE_WAIT_MS, SNAPSHOT_ENTRIES } from '../../../../raft/limits.ts';
import { RaftNode } from '../../../../raft/runtime/node.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { type PersistBatch, StorageDamagedError } from '../../../../raft/storage/storage.ts';
import { RolledBackError } from '../../../../raft/transport/errors.ts';
import { MemoryNetwork } from '../../../../raft/transport/memory-network.ts';
import {
  applied,
  FAST,
  genesis,
  Journal,
  Replicas,
  type Running,
  until,
} from '../../../support/raft/replicas.ts';

const ids = [1, 2, 3].map(toReplicaId);
const [one, two, three] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];
const patience = { timeout: 20_000 };

/** The disk of a lone voter, or of one of `voters`. */
const diskOf = (voters = [one]): MemoryStorage => new MemoryStorage(genesis(voters));

/** A disk whose writes wait while `isOpen` is false. */
class GatedStorage extends MemoryStorage {
  readonly writes: PersistBatch[] = [];
  isOpen = true;
  readonly #waiting: (() => void)[] = [];

  open(): void {
    this.isOpen = true;
    for (const release of this.#waiting.splice(0)) release();
  }

  override async write(batch: PersistBatch): Promise<void> {
    this.writes.push(batch);
    if (!this.isOpen) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    await super.write(batch);
  }
}

/** Starts a lone voter on a gated disk, and commits one command. */
async function startGated(replicas: Replicas): Promise<Running & { gate: GatedStorage }> {
  const gate = new GatedStorage(genesis([one]));
  const running = await replicas.start(one, gate);
  await replicas.commit('first');
  return { ...running, gate };
}

describe('three replicas', () => {
  it('elect a leader and apply the same commands in the same order', async () => {
    await using replicas = await Replicas.of(3);
    const { node } = await replicas.leader();
    const outcomes = await Promise.all(
      Array.from({ length: 100 }, (_, i) => node.propose(Buffer.from(`command ${i}`))),
    );
    expect(outcomes.map((outcome) => outcome.kind === 'applied' && outcome.result)).toEqual(
      outcomes.map((_, i) => i + 2),
    );
    await Promise.all(ids.map((id) => applied(replicas.get(id), 101)));
    const journals = ids.map((id) => replicas.get(id).journal.commands);
    expect(journals[1]).toEqual(journals[0]);
    expect(journals[2]).toEqual(journals[0]);
  });

  it('name the leader when a request goes to a follower', async () => {
    await using replicas = await Replicas.of(3);
    const leader = await replicas.leader();
    const follower = replicas.get(leader.id === one ? two : one);
    await applied(follower, 1);
    expect(await follower.node.propose(Buffer.from('x'))).toEqual({ kind: 'not-leader', leader: leader.id });
    expect(await follower.node.changeConfiguration({ voters: [one], learners: [] })).toEqual({
      kind: 'not-leader',
      leader: leader.id,
    });
  });

  it('continue without their leader, which catches up when it returns', async () => {
    await using replicas = await Replicas.of(3);
    const { id } = await replicas.leader();
    const disk = await replicas.kill(id);
    await replicas.commit('meanwhile');
    const restarted = await replicas.start(id, disk);
    await replicas.commit('after');
    await applied(restarted, 3);
    expect(restarted.journal.commands).toEqual(['first', 'meanwhile', 'after']);
  });

  it("return `lost` for a partitioned leader's proposal that was overwritten", async () => {
    await using replicas = await Replicas.of(3);
    const old = await replicas.leader();
    replicas.network.isolate(old.id);
    const orphan = old.node.propose(Buffer.from('never acknowledged'));
    await replicas.commit('second', [old.id]);
    replicas.network.heal();
    expect(await orphan).toEqual({ kind: 'lost' });
    await replicas.commit('third');
    await applied(old, 3);
    expect(old.journal.commands).toEqual(['first', 'second', 'third']);
  });

  it("return `lost` in bounded time when a proposal's outcome cannot be determined", async () => {
    await using replicas = await Replicas.of(3);
    const old = await replicas.leader();
    replicas.network.isolate(old.id);
    expect(await old.node.propose(Buffer.from('into the void'))).toEqual({ kind: 'lost' });
  });

  it("return `lost` at the caller's deadline", async () => {
    await using replicas = await Replicas.of(3);
    const { id, node } = await replicas.leader();
    replicas.network.isolate(id);
    const deadline = new AbortController();
    const outcome = node.propose(Buffer.from('second'), deadline);
    deadline.abort();
    expect(await outcome).toEqual({ kind: 'lost' });
    expect(await node.propose(Buffer.from('third'), deadline)).toEqual({ kind: 'lost' });
  });

  it('end a leadership transfer in bounded time when there is no leader', async () => {
    await using replicas = await Replicas.of(3);
    const { id, node } = await replicas.leader();
    replicas.network.isolate(id);
    const outcomes = [];
    // Repeat until the replica steps down, because the last transfer must be one that its leadership does not outlive.
    while (node.status().role === 'leader') {
      outcomes.push(node.transferLeadership(id === one ? two : one));
      await new Promise(setImmediate);
    }
    const kinds = (await Promise.all(outcomes)).map(({ kind }) => kind);
    expect(kinds.filter((kind) => kind !== 'in-progress')).toContain('timed-out');
    expect(kinds).not.toContain('transferred');
  });

  it('send a snapshot to a replica that needs compacted entries', async () => {
    await using replicas = await Replicas.of(3);
    const leader = await replicas.leader();
    const late = ids.find((id) => id !== leader.id) ?? one;
    const disk = await replicas.kill(late);
    const count = 12 * SNAPSHOT_ENTRIES;
    for (let i = 1; i < count; i += 500)
      await Promise.all(
        Array.from({ length: 500 }, (_, n) => leader.node.propose(Buffer.from(String(i + n)))),
      );
    const expected = leader.journal.commands.length;
    const restarted = await replicas.start(late, disk);
    const restore = vi.spyOn(restarted.journal, 'restore');
    await applied(restarted, expected);
    expect(restore).toHaveBeenCalled();
    expect(restarted.journal.commands).toEqual(leader.journal.commands);
  });
});

describe('a single voter', () => {
  it('rebuilds its state before start resolves, from snapshot and log', async () => {
    await using replicas = new Replicas();
    await replicas.start(one, diskOf());
    const count = SNAPSHOT_ENTRIES + 10;
    await Promise.all(Array.from({ length: count }, (_, i) => replicas.commit(`command ${i}`)));
    const { node, storage, journal } = replicas.get(one);
    await vi.waitFor(() => expect(storage.snapshot?.meta.last.index).toBeGreaterThan(0), patience);
    await replicas.commit('after the snapshot');
    await node.close();
    const restarted = await replicas.start(one, storage.reopened());
    expect(restarted.journal.commands).toEqual(journal.commands);
    expect(await replicas.commit('one more')).toBe(count + 2);
  });

  it('grows to three voters in one change, which completes when the joint phase ends', async () => {
    await using replicas = new Replicas();
    const { node } = await replicas.start(one, diskOf());
    await replicas.commit('first');
    for (const id of [two, three]) await replicas.start(id, new MemoryStorage(EMPTY_STATE));
    expect(await node.changeConfiguration({ voters: [one], learners: [two, three] })).toMatchObject({
      kind: 'applied',
    });
    expect(await node.changeConfiguration({ voters: ids, learners: [] })).toMatchObject({
      kind: 'applied',
      configuration: { voters: ids, outgoing: [], learners: [] },
    });
    expect(node.status().configuration.outgoing).toEqual([]);
    await replicas.kill(one);
    await replicas.commit('second');
    expect(replicas.get(two).journal.commands).toContain('first');
  });
});

describe('a replica whose peers are gone', () => {
  it('recovers its commit index after a restart, because it is persisted when idle', async () => {
    await using replicas = await Replicas.of(3);
    await Promise.all(ids.map((id) => applied(replicas.get(id), 1)));
    await until(() =>
      [...replicas.running.values()].every(({ storage }) => storage.hardState.commit === storage.last.index),
    );
    const disks = await Promise.all(ids.map(async (id) => ({ id, disk: await replicas.kill(id) })));
    for (const { id, disk } of disks) {
      await using alone = new Replicas();
      const { journal } = await alone.start(id, disk);
      expect(journal.commands).toEqual(['first']);
    }
  });
});

describe("a replica's storage", () => {
  it('gets one write for all pending batches', async () => {
    await using replicas = new Replicas();
    const { node, gate } = await startGated(replicas);
    gate.writes.length = 0;
    gate.isOpen = false;
    const outcomes: Promise<unknown>[] = [];
    for (let turn = 0; turn < 20; turn++) {
      outcomes.push(node.propose(Buffer.from('a')), node.propose(Buffer.from('b')));
      await new Promise((resolve) => setImmediate(resolve));
    }
    gate.open();
    expect(await Promise.all(outcomes)).toHaveLength(40);
    const withEntries = gate.writes.filter(({ entries }) => entries.length > 0);
    expect(withEntries.map(({ entries }) => entries.length)).toEqual([2, 38]);
  });

  it('accepts entries while a snapshot is being staged', async () => {
    await using replicas = new Replicas();
    const { node, gate } = await startGated(replicas);
    let goOn = (): void => {};
    const staged = new Promise<void>((resolve) => {
      goOn = resolve;
    });
    const stage = vi.spyOn(gate, 'stageSnapshot').mockReturnValue(staged);
    await Promise.all(Array.from({ length: SNAPSHOT_ENTRIES }, () => node.propose(Buffer.from('x'))));
    await vi.waitFor(() => expect(stage).toHaveBeenCalledTimes(1), patience);
    await replicas.commit('meanwhile');
    const written = (): unknown[] => gate.writes.flatMap(({ snapshot }) => snapshot ?? []);
    expect(written()).toEqual([]);
    goOn();
    await vi.waitFor(() => expect(written()).toEqual([stage.mock.lastCall?.[0]]), patience);
  });

  it('persists votes and acknowledged entries before the responses are sent', async () => {
    const network = new MemoryNetwork();
    const gate = new GatedStorage(genesis(ids));
    gate.isOpen = false;
    const transport = network.transport(one);
    await using node = await RaftNode.start({
      id: one,
      options: { ...FAST, electionTimeoutMsMax: 90_000 },
      storage: gate,
      transport,
      stateMachine: new Journal(),
      onFatal: () => undefined,
      random: () => 0.99,
    });
    const { term, last } = node.status();
    // Early attempts are refused, because the replica has just started and does not vote yet.
    await vi.waitFor(() => {
      transport.onMessage({
        kind: 'vote-request',
        from: two,
        to: one,
        term: toTerm(term + 1),
        last,
        transfer: false,
      });
      expect(gate.writes).toHaveLength(1);
    }, patience);
    expect(gate.writes[0]?.hardState).toMatchObject({ vote: two });
    expect(network.sent).toEqual([]);
    gate.open();
    await vi.waitFor(() => expect(network.sent).not.toEqual([]), patience);
    expect(network.sent[0]).toMatchObject({ kind: 'vote-response', granted: true, to: two });
  });

  it('stops the replica permanently when a write fails', async () => {
    await using replicas = await Replicas.of(3);
    const leader = await replicas.leader();
    leader.storage.failWrites(new Error('EIO'));
    expect(await leader.node.propose(Buffer.from('second'))).toEqual({ kind: 'lost' });
    expect(leader.errors.map(({ message }) => message)).toEqual(['EIO']);
    const count = replicas.network.sent.filter(({ from }) => from === leader.id).length;
    await replicas.commit('third', [leader.id]);
    expect(replicas.network.sent.filter(({ from }) => from === leader.id)).toHaveLength(count);
    expect(await leader.node.propose(Buffer.from('fourth'))).toEqual({ kind: 'not-leader', leader: null });
    expect(leader.errors).toHaveLength(1);
  });

  it('prevents the replica from starting when it is corrupt', async () => {
    await using replicas = new Replicas();
    const disk = diskOf();
    disk.damage('a record does not verify');
    await expect(replicas.start(one, disk)).rejects.toThrow(StorageDamagedError);
  });
});

describe('an invariant violation', () => {
  it('stops the replica and is reported', async () => {
    await using replicas = new Replicas();
    const { node, journal, errors } = await replicas.start(one, diskOf());
    await replicas.commit('first');
    vi.spyOn(journal, 'apply').mockImplementation(() => {
      throw new InvariantError('the state machine met what it cannot apply');
    });
    expect(await node.propose(Buffer.from('second'))).toEqual({ kind: 'lost' });
    expect(errors).toEqual([expect.any(InvariantError)]);
  });
});

describe('a restarted replica', () => {
  it.each([
    ['waits for its peers to connect before it votes', diskOf(ids), false],
    ['votes immediately on its first start', new MemoryStorage(EMPTY_STATE), true],
  ])('%s', async (_, disk, granted) => {
    const network = new MemoryNetwork();
    const transport = network.transport(one);
    await using node = await RaftNode.start({
      id: one,
      options: { ...FAST, electionTimeoutMsMin: 60_000, electionTimeoutMsMax: 90_000 },
      storage: disk,
      transport,
      stateMachine: new Journal(),
      onFatal: () => undefined,
    });
    const { term, last } = node.status();
    const nextTerm = toTerm(term + 1);
    transport.onMessage({ kind: 'pre-vote-request', from: two, to: one, term, nextTerm, last });
    await vi.waitFor(() => expect(network.sent).toHaveLength(1), patience);
    expect(network.sent[0]).toMatchObject({ kind: 'pre-vote-response', granted });
  });

  it('passes the stored disk positions of its peers to the transport', async () => {
    const disk = diskOf();
    const network = new MemoryNetwork();
    const transport = network.transport(one);
    const options = {
      id: one,
      transport,
      stateMachine: new Journal(),
      onFatal: () => undefined,
    };
    const seen = new Map([[two, { writeSequence: 120, term: toTerm(7) }]]);
    await using first = await RaftNode.start({ ...options, storage: disk });
    transport.onSeen(seen);
    await first.close();
    const recall = vi.spyOn(transport, 'recall');
    await using _ = await RaftNode.start({ ...options, storage: disk.reopened() });
    expect(recall).toHaveBeenCalledWith(seen);
  });

  it('saves only the newest of the disk positions that arrive during a save', async () => {
    await using replicas = new Replicas();
    const transport = replicas.network.transport(one);
    const { node, storage } = await replicas.start(one, diskOf(), transport);
    const remember = vi.spyOn(storage, 'remember');
    for (const writeSequence of [1, 2, 3, 4])
      transport.onSeen(new Map([[two, { writeSequence, term: toTerm(1) }]]));
    await node.close();
    expect(remember.mock.calls.map(([seen]) => seen.get(two)?.writeSequence)).toEqual([1, 4]);
  });

  it('stops permanently when a peer detects that its disk was rolled back', async () => {
    await using replicas = new Replicas();
    const transport = replicas.network.transport(one);
    const { node, errors } = await replicas.start(one, diskOf(), transport);
    await replicas.commit('first');
    const low = { writeSequence: 2, term: toTerm(2) };
    const error = new RolledBackError(one, low, { writeSequence: 9, term: toTerm(2) });
    transport.onRolledBack(error);
    expect(errors).toEqual([error]);
    expect(await node.propose(Buffer.from('second'))).toEqual({ kind: 'not-leader', leader: null });
  });
});

describe('close', () => {
  it('does not wait forever for a stalled disk', async () => {
    const replicas = new Replicas();
    const { node, gate } = await startGated(replicas);
    gate.isOpen = false;
    const written = gate.writes.length;
    const outcome = node.propose(Buffer.from('second'));
    await vi.waitFor(() => expect(gate.writes.length).toBeGreaterThan(written), patience);
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
    try {
      const closed = node.close();
      await vi.advanceTimersByTimeAsync(CLOSE_WAIT_MS);
      await closed;
    } finally {
      vi.useRealTimers();
    }
    expect(await outcome).toEqual({ kind: 'lost' });
  });

  it('waits for the write in progress and settles pending proposals', async () => {
    await using replicas = new Replicas();
    const { node, errors, gate } = await startGated(replicas);
    gate.isOpen = false;
    const waiting = node.propose(Buffer.from('second'));
    await vi.waitFor(() => expect(gate.writes.at(-1)?.entries).toHaveLength(1), patience);
    let isClosed = false;
    const closing = node.close().then(() => {
      isClosed = true;
    });
    expect(await waiting).toEqual({ kind: 'lost' });
    expect(isClosed).toBe(false);
    gate.open();
    await closing;
    await node.close();
    expect(errors).toEqual([]);
  });
});

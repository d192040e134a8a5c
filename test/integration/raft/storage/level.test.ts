import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { cp, mkdir, mkdtemp, readdir, readFile, rename, rm, symlink, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { Level } from 'level';
import { afterEach, describe, expect, it, vi } from 'vitest';
import { EMPTY_STATE, type InitialState } from '../../../../raft/core/bootstrap.ts';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { decodeFence } from '../../../../raft/storage/fence.ts';
import { LevelStorage } from '../../../../raft/storage/level.ts';
import type { Database } from '../../../../raft/storage/level-files.ts';
import {
  encodeLogRecord,
  encodeState,
  logKey,
  STATE_KEY,
  startOfChain,
} from '../../../../raft/storage/records.ts';
import { type RaftStorage, StorageDamagedError } from '../../../../raft/storage/storage.ts';
import { readFiles, requireUnchanged } from '../../../support/raft/databases.ts';
import { batch, command, snapshotAt, storageContract } from '../../../support/raft/storage-contract.ts';

const identity = { cluster: 'c1', replica: toReplicaId(7) };
const made: string[] = [];

async function temporary(): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), 'raft-level-'));
  made.push(directory);
  return directory;
}

afterEach(async () => {
  for (const directory of made.splice(0)) await rm(directory, { recursive: true, force: true });
});

storageContract('LevelStorage', async () => {
  const parent = await temporary();
  const directory = join(parent, 'raft');
  await (await LevelStorage.create(directory, identity, EMPTY_STATE)).close();
  return {
    open: () => LevelStorage.open(directory, identity),
    dispose: () => rm(parent, { recursive: true, force: true }),
  };
});

/**
 * A closed database after a truncation and a compaction, with data in a table and in the write-ahead log, and its
 * final state.
 */
async function history(replica = identity.replica): Promise<{ directory: string; state: string }> {
  const directory = join(await temporary(), 'raft');
  const names = { ...identity, replica };
  await (await LevelStorage.create(directory, names, EMPTY_STATE)).close();
  await using storage = await LevelStorage.open(directory, names);
  await storage.load();
  const write = (change: Parameters<typeof batch>[0]): Promise<void> => storage.write(batch(change));
  await write({ term: 1, vote: 7 });
  for (let i = 1; i <= 20; i++) await write({ term: 1, vote: 7, commit: i - 1, entries: [command(i, 1)] });
  await write({ term: 2, commit: 18, truncateFrom: 19, entries: [command(19, 2), command(20, 2)] });
  await write({ term: 2, commit: 20, snapshot: snapshotAt(15, 1, 400), compactTo: 10 });
  for (let i = 21; i <= 30; i++) await write({ term: 2, commit: i - 1, entries: [command(i, 2)] });
  return { directory, state: await stateOf(storage) };
}

async function stateOf(storage: RaftStorage): Promise<string> {
  return JSON.stringify(await storage.load());
}

async function reopened(directory: string): Promise<string | StorageDamagedError> {
  try {
    await using storage = await LevelStorage.open(directory, identity);
    return await stateOf(storage);
  } catch (e) {
    if (e instanceof StorageDamagedError) return e;
    throw e;
  }
}

async function walOf(directory: string): Promise<string> {
  const name = (await readdir(directory)).find((file) => /^\d+\.log$/.test(file));
  if (name === undefined) throw new Error('no write-ahead log');
  return join(directory, name);
}

describe('the database directory check', () => {
  async function expectDamage(directory: string, sentence: string | RegExp): Promise<void> {
    const found = await reopened(directory);
    expect(found).toBeInstanceOf(StorageDamagedError);
    expect(String(found)).toMatch(sentence);
  }

  async function copyOf(directory: string): Promise<string> {
    const copy = `${directory}-copy`;
    await cp(directory, copy, { recursive: true });
    return copy;
  }

  it('reports a missing directory as corruption', async () => {
    const { directory } = await history();
    await rm(directory, { recursive: true });
    await expect(LevelStorage.open(directory, identity)).rejects.toThrow(StorageDamagedError);
  });

  it.each([
    ['its write-ahead log', /^\d+\.log$/],
    ['its tables', /\.ldb$/],
    ['its manifest', /^MANIFEST/],
    ['CURRENT', /^CURRENT$/],
    ['its fence file', /^fence$/],
    ['any files', /./],
  ])('reports a directory without %s as corruption', async (_name, pattern) => {
    const { directory } = await history();
    const lost = (await readdir(directory)).filter((name) => pattern.test(name));
    expect(lost).not.toEqual([]);
    for (const name of lost) await rm(join(directory, name));
    await expectDamage(directory, directory);
  });

  it('reports a truncated write-ahead log as corruption', async () => {
    const { directory } = await history();
    for (const keep of [0.5, 1]) {
      const copy = await copyOf(directory);
      const wal = await walOf(copy);
      const bytes = await readFile(wal);
      await writeFile(wal, bytes.subarray(0, Math.floor(bytes.length * keep) - 1));
      await expectDamage(copy, 'newer writes were lost');
      await rm(copy, { recursive: true });
    }
  });

  it('reports a database that is older than its fence file as corruption', async () => {
    const { directory } = await history();
    const older = await copyOf(directory);
    {
      await using storage = await LevelStorage.open(directory, identity);
      await storage.load();
      await storage.write(batch({ term: 2, vote: 7, commit: 30 }));
    }
    await cp(join(directory, 'fence'), join(older, 'fence'));
    await expectDamage(older, 'or it is an older copy');
  });

  it('reports a fence file from another database as corruption', async () => {
    const [one, another] = [await history(), await history(toReplicaId(8))];
    await cp(join(another.directory, 'fence'), join(one.directory, 'fence'));
    await expectDamage(one.directory, 'fence file belongs to replica 8');
  });

  it('accepts a torn write in one of the two copies of term and vote, and reports both torn as corruption', async () => {
    const { directory, state } = await history();
    const fence = join(directory, 'fence');
    const whole = await readFile(fence);
    for (const torn of [[0], [4_096], [0, 4_096]]) {
      const bytes = Buffer.from(whole);
      for (const at of torn) bytes.fill(0xff, at, at + 30);
      await writeFile(fence, bytes);
      if (torn.length === 2) await expectDamage(directory, 'neither slot');
      else expect(await reopened(directory)).toBe(state);
    }
  });

  it.each([
    ['cut', (bytes: Buffer) => bytes.subarray(0, bytes.length - 9)],
    ['changed', (bytes: Buffer) => Buffer.from(bytes).fill(7, bytes.length - 70, bytes.length - 60)],
  ])('reports a table that is %s as corruption, without aborting the process', async (_name, change) => {
    const { directory } = await history();
    for (const name of await readdir(directory)) {
      const path = join(directory, name);
      if (name.endsWith('.ldb')) await writeFile(path, change(await readFile(path)));
    }
    await expectDamage(directory, /its table 0+\d+\.ldb is incomplete or corrupt/);
  });

  it('accepts an unfinished table file left by a crash', async () => {
    const { directory, state } = await history();
    await writeFile(join(directory, '000099.ldb'), 'half a table');
    expect(await reopened(directory)).toBe(state);
  });

  it('accepts and keeps a write that a killed process had not yet recorded in the fence file', async () => {
    const { directory } = await history();
    const older = await copyOf(directory);
    const fence = join(directory, 'fence');
    {
      await using storage = await LevelStorage.open(directory, identity);
      await storage.load();
      await storage.write(batch({ term: 2, commit: 30, entries: [command(31, 2)] }));
    }
    await cp(join(older, 'fence'), fence);
    expect(await reopened(directory)).toContain('"index":31');
    await cp(fence, join(older, 'fence'));
    await expectDamage(older, 'newer writes were lost');
  });
});

describe('a failed start', () => {
  /** Changes a file in place, as a faulty read would. A second call undoes the change. */
  async function flipByte(path: string): Promise<void> {
    const bytes = await readFile(path);
    bytes.writeUInt8(bytes.readUInt8(100) ^ 0xff, 100);
    await writeFile(path, bytes);
  }

  /** The directory as a process leaves it that is killed between `open` and `load`. */
  async function interrupted(directory: string): Promise<string> {
    await using _storage = await LevelStorage.open(directory, identity);
    await cp(directory, `${directory}-killed`, { recursive: true });
    return `${directory}-killed`;
  }

  it('keeps a write-ahead log that cannot be read, even if the fence file misses the loss', async () => {
    const { directory } = await history();
    const fence = join(directory, 'fence');
    const storage = await LevelStorage.open(directory, identity);
    await storage.load();
    const unsynced = await readFile(fence);
    await storage.write(batch({ term: 2, commit: 30, entries: [command(31, 2)] }));
    await storage.close();
    await writeFile(fence, unsynced);
    // The log becomes a link to a directory, so that every read fails, also for root.
    const wal = await walOf(directory);
    const target = `${directory}-target`;
    await rename(wal, `${directory}-wal`);
    await mkdir(target);
    await symlink(target, wal);
    expect(String(await reopened(directory))).toContain(`cannot be read: ${wal}`);
    await rm(target, { recursive: true });
    await rename(`${directory}-wal`, target);
    expect(await reopened(directory)).toContain('"index":31');
  });

  it('keeps a damaged write-ahead log, also if the process is killed before the verification', async () => {
    const { directory, state } = await history();
    await flipByte(await walOf(directory));
    const before = await readFiles(directory);
    for (const path of [directory, await interrupted(directory)]) {
      expect(await reopened(path)).toBeInstanceOf(StorageDamagedError);
      await requireUnchanged(path, before);
      await flipByte(await walOf(path));
      expect(await reopened(path)).toBe(state);
    }
  });

  it('is not undone after an earlier version has written to the database', async () => {
    const { directory } = await history();
    const killed = await interrupted(directory);
    const [kept = ''] = (await readdir(killed)).filter((name) => name.startsWith('originals-'));
    {
      await using storage = await LevelStorage.open(directory, identity);
      await storage.load();
      await storage.write(batch({ term: 2, commit: 30, entries: [command(31, 2)] }));
    }
    await rename(join(killed, kept), join(directory, kept));
    expect(await reopened(directory)).toContain('"index":31');
    expect(await readdir(directory)).not.toContain(kept);
  });

  it.each(['fence', 'CURRENT'])(
    'changes no file when a database without %s is created again',
    async (name) => {
      const { directory } = await history();
      await rm(join(directory, name));
      const before = await readFiles(directory);
      await expect(LevelStorage.create(directory, identity, EMPTY_STATE)).rejects.toThrow('already holds');
      await requireUnchanged(directory, before);
    },
  );
});

type ChainedBatch = ReturnType<Database['batch']>;

function rawDatabase(directory: string): Database {
  return new Level<Buffer, Buffer>(directory, {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    compression: false,
  });
}

describe('database records', () => {
  async function tamper(
    change: (database: Database) => Promise<void>,
  ): Promise<string | StorageDamagedError> {
    const { directory } = await history();
    const database = rawDatabase(directory);
    await change(database);
    await database.close();
    return reopened(directory);
  }

  it.each<[string, (database: Database) => Promise<void>]>([
    ['an entry is missing', (db) => db.del(logKey(command(25, 2).index))],
    ['the last entry is missing', (db) => db.del(logKey(command(30, 2).index))],
    ['the first entry is missing', (db) => db.del(logKey(command(11, 1).index))],
    [
      'an entry is stored under the wrong index',
      async (db) =>
        db.put(logKey(command(25, 2).index), (await db.get(logKey(command(24, 2).index))) ?? Buffer.alloc(0)),
    ],
    [
      'an entry of another log stands between the right terms',
      async (db) => {
        const { entry, ...before } = { entry: command(25, 2, 'another'), ...startOfChain(command(24, 2)) };
        await db.put(logKey(entry.index), encodeLogRecord(before, entry).bytes);
      },
    ],
    [
      'a byte of the hard state is wrong',
      async (db) => {
        const state = Buffer.from((await db.get(STATE_KEY)) ?? []);
        state.writeUInt8(9, 12);
        await db.put(STATE_KEY, state);
      },
    ],
    ['the hard state is missing', (db) => db.del(STATE_KEY)],
    ['the hard state is truncated', (db) => db.put(STATE_KEY, Buffer.alloc(3))],
    [
      'the hard state is of another log',
      async (db) => {
        const none = startOfChain({ term: EMPTY_STATE.hardState.term, index: EMPTY_STATE.hardState.commit });
        const { hardState } = EMPTY_STATE;
        const state = { hardState, writeSequence: 1, base: none, last: none, snapshotIndex: none.index };
        await db.put(STATE_KEY, encodeState(state));
      },
    ],
    ['the snapshot is missing', (db) => db.del(Buffer.from('m/snap'))],
    ['another program wrote to the database', (db) => db.put(Buffer.from('x'), Buffer.from('y'))],
  ])('are rejected when %s', async (_name, change) => {
    expect(String(await tamper(change))).toMatch(
      /StorageDamagedError.* is damaged: (?!its table|it ends at)/,
    );
  });

  it('of a snapshot are rejected if a byte is corrupt', async () => {
    const found = await tamper(async (db) => {
      for await (const [key, value] of db.iterator({ gte: Buffer.from('s/'), lt: Buffer.from('s0') })) {
        value[17] = (value[17] ?? 0) ^ 1;
        await db.put(key, value);
      }
    });
    expect(String(found)).toMatch('does not match its digest');
  });

  it('of another replica or cluster are rejected', async () => {
    const { directory } = await history();
    for (const other of [
      { ...identity, cluster: 'c2' },
      { ...identity, replica: toReplicaId(8) },
    ]) {
      await using storage = await LevelStorage.open(directory, other);
      await expect(storage.load()).rejects.toThrow('it belongs to replica 7 of cluster c1');
    }
  });

  it('of a newer format version are not reported as corruption', async () => {
    const { directory } = await history();
    const database = rawDatabase(directory);
    const state = Buffer.from((await database.get(STATE_KEY)) ?? []);
    state[4] = 2;
    state.writeUInt32BE(crc32(state.subarray(4)));
    await database.put(STATE_KEY, state);
    await database.close();
    await expect(reopened(directory)).rejects.toThrow('newer version');
  });
});

describe('create', () => {
  const bootstrapped: InitialState = {
    ...EMPTY_STATE,
    hardState: batch({ term: 1, commit: 1 }).hardState,
    entries: [command(1, 1)],
  };

  it('stores the initial state', async () => {
    const directory = join(await temporary(), 'raft');
    await (await LevelStorage.create(directory, identity, bootstrapped)).close();
    await using storage = await LevelStorage.open(directory, identity);
    expect(await storage.load()).toMatchObject({ hardState: bootstrapped.hardState });
  });

  it('rejects a directory that already holds a database', async () => {
    const { directory, state } = await history();
    await expect(LevelStorage.create(directory, identity, EMPTY_STATE)).rejects.toThrow('already holds');
    expect(await reopened(directory)).toBe(state);
  });

  it('succeeds on the leftovers of an interrupted create', async () => {
    const directory = join(await temporary(), 'raft');
    const empty = rawDatabase(directory);
    await empty.open();
    await empty.close();
    await (await LevelStorage.create(directory, identity, EMPTY_STATE)).close();
    expect(await reopened(directory)).toBe(JSON.stringify({ ...EMPTY_STATE, seen: {} }));
  });
});

describe('a database in use', () => {
  it('cannot be opened twice in one process, and the error does not report corruption', async () => {
    const directory = join(await temporary(), 'raft');
    await using _first = await LevelStorage.create(directory, identity, EMPTY_STATE);
    const link = `${directory}-link`;
    await symlink(directory, link);
    for (const path of [directory, link]) {
      const second = LevelStorage.open(path, identity);
      await expect(second).rejects.toThrow(/already open in this process; close it first/);
      await expect(second).rejects.not.toThrow(StorageDamagedError);
      await expect(LevelStorage.create(path, identity, EMPTY_STATE)).rejects.toThrow(
        'already open in this process',
      );
    }
  });

  it('stays locked against other processes after a second open in this process fails', async () => {
    const directory = join(await temporary(), 'raft');
    const first = await LevelStorage.create(directory, identity, EMPTY_STATE);
    await expect(LevelStorage.open(directory, identity)).rejects.toThrow('already open');
    expect(openElsewhere(directory)).toContain('LEVEL_LOCKED');
    await first.close();
    expect(openElsewhere(directory)).toContain('open');
  });

  it('can be opened again once it is closed, or failed to open', async () => {
    const directory = join(await temporary(), 'raft');
    await (await LevelStorage.create(directory, identity, EMPTY_STATE)).close();
    await expect(LevelStorage.create(directory, identity, EMPTY_STATE)).rejects.toThrow('already holds');
    await (await LevelStorage.open(directory, identity)).close();
  });
});

/** Opens the database in another process and returns its output. */
function openElsewhere(directory: string): string {
  const script = `
    import { Level } from 'level';
    const database = new Level(${JSON.stringify(directory)}, { createIfMissing: false });
    try { await database.open(); console.log('open'); } catch (e) { console.log(e.cause?.code ?? e); }`;
  const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', script], {
    encoding: 'utf8',
  });
  return stdout + stderr;
}

it('the fence file is updated after the data is durable and before the write resolves', async () => {
  const directory = join(await temporary(), 'raft');
  await using storage = await LevelStorage.create(directory, identity, EMPTY_STATE);
  const fenced = (): number => decodeFence(readFileSync(join(directory, 'fence'))).fence.writeSequence;
  await using other = rawDatabase(join(await temporary(), 'other'));
  await other.open();
  let batches: object = other.batch();
  while (!Object.hasOwn(batches, 'write')) batches = Object.getPrototypeOf(batches);
  const seen: number[] = [];
  const { write } = batches as ChainedBatch;
  using _spy = vi.spyOn(batches as ChainedBatch, 'write').mockImplementation(async function (
    this: ChainedBatch,
    options,
  ) {
    seen.push(fenced());
    await write.call(this, options);
    seen.push(fenced());
  });
  await storage.write(batch({ term: 1, vote: 1 }));
  seen.push(fenced());
  await storage.write(batch({ term: 1, vote: 1, entries: [command(1, 1)] }));
  seen.push(fenced());
  expect(seen).toEqual([1, 1, 2, 2, 2, 3]);
});

it('the storage rejects all writes after one has failed', async () => {
  const directory = join(await temporary(), 'raft');
  await using storage = await LevelStorage.create(directory, identity, EMPTY_STATE);
  const wrong = batch({ term: 1, entries: [command(5, 1)] });
  await expect(storage.write(wrong)).rejects.toThrow('does not follow');
  await expect(storage.write(batch({ term: 1 }))).rejects.toThrow('does not follow');
});

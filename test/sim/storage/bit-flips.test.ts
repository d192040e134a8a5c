/**
 * Flips one bit anywhere in the files of a Raft database. Either the database reports the damage, or hard state, log,
 * snapshot and peers' positions are unchanged. A failure names the seed that chose the file and the bit.
 */
import { describe, expect, it } from 'vitest';
import { EMPTY_STATE } from '../../../raft/core/bootstrap.ts';
import { Random } from '../../../raft/sim/random.ts';
import { LevelStorage } from '../../../raft/storage/level.ts';
import { StorageDamagedError } from '../../../raft/storage/storage.ts';
import {
  Databases,
  type Files,
  forEachAtOnce,
  identity,
  nameOf,
  readFiles,
} from '../../support/raft/databases.ts';
import { operations } from '../../support/raft/storage-workload.ts';

const FLIPS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 10_000 : 100;

/** The files to damage. LevelDB never reads the other two, LOG and LOCK. */
const FILES = [/^\d+\.log$/, /^\d+\.ldb$/, /^MANIFEST/, /^CURRENT$/, /^fence$/];
/** The bytes of the two slots. The rest of the fence file is never read. */
const SLOTS = [...Array(69).keys(), ...Array.from({ length: 69 }, (_, i) => 4_096 + i)];

interface Database {
  readonly files: Files;
  readonly state: string;
}

/** The first `inTable` operations are in a table, the others in the write-ahead log. */
async function databaseOf(
  databases: Databases,
  seed: number,
  inTable: number,
  inLog: number,
): Promise<Database> {
  const directory = databases.path();
  const all = operations(seed, inTable + inLog);
  await (await LevelStorage.create(directory, identity, EMPTY_STATE)).close();
  for (const part of [all.slice(0, inTable), all.slice(inTable)]) {
    await using storage = await LevelStorage.open(directory, identity);
    await storage.load();
    for (const { run } of part) await run(storage);
  }
  return { files: await readFiles(directory), state: all.at(-1)?.after ?? '' };
}

function flipped(files: Files, random: Random): { name: string; at: number; files: Files } {
  const name = nameOf(files, random.pick(FILES) ?? /./);
  const bytes = Buffer.from(files.get(name) ?? []);
  const at = name === 'fence' ? (random.pick(SLOTS) ?? 0) : random.integer(0, bytes.length - 1);
  bytes.writeUInt8(bytes.readUInt8(at) ^ (1 << random.integer(0, 7)), at);
  return { name, at, files: new Map([...files, [name, bytes]]) };
}

describe('a flipped bit in the database', () => {
  it(`is either reported or harmless, in ${FLIPS} trials`, async () => {
    await using databases = await Databases.make();
    // The live data of one database is mostly in its table, that of the other in its write-ahead log.
    const originals = [await databaseOf(databases, 1, 120, 5), await databaseOf(databases, 2, 20, 100)];
    for (const { files, state } of originals) expect(await databases.open(files)).toBe(state);
    const outcomes = new Map<string, number>();
    const seeds = Array.from({ length: FLIPS }, (_, i) => i + 1);
    await forEachAtOnce(seeds, 4, async (seed) => {
      const random = new Random(seed);
      const original = originals[seed % originals.length] ?? expect.unreachable();
      const { name, at, files } = flipped(original.files, random);
      const found = await databases.open(files).catch((error: unknown) => String(error));
      const isReported = found instanceof StorageDamagedError;
      if (!isReported) expect(found, `seed ${seed}: byte ${at} of ${name}`).toBe(original.state);
      const kind = `${name.replace(/\d+/, '')} ${isReported ? 'reported' : 'harmless'}`;
      outcomes.set(kind, (outcomes.get(kind) ?? 0) + 1);
    });
    // A flip in each kind of file must have been reported at least once.
    const reported = [...outcomes.keys()].filter((kind) => kind.endsWith('reported')).toSorted();
    expect(reported).toEqual(['.ldb reported', '.log reported', 'CURRENT reported', 'MANIFEST- reported']);
    expect(outcomes.get('fence harmless')).toBeGreaterThan(0);
  });

  it('is reported at any position if it is in both slots of the fence file', async () => {
    await using databases = await Databases.make();
    const { files } = await databaseOf(databases, 3, 5, 5);
    const random = new Random(1);
    for (let n = 0; n < 20; n++) {
      const bytes = Buffer.from(files.get('fence') ?? []);
      for (const slot of [0, 4_096]) {
        const at = slot + random.integer(0, 68);
        bytes.writeUInt8(bytes.readUInt8(at) ^ (1 << random.integer(0, 7)), at);
      }
      expect(await databases.open(new Map([...files, ['fence', bytes]]))).toBeInstanceOf(StorageDamagedError);
    }
  });
});

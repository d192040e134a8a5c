import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { Level } from 'level';
import { describe, expect, it } from 'vitest';
import { crc32c, isTableIntact, liveTables } from '../../../../raft/storage/level-integrity.ts';
import { scaled } from '../../../support/long-run.ts';
import { bytesUpTo } from '../../../support/samples/random-bytes.ts';

interface LevelFiles {
  manifest: Buffer;
  tables: Map<number, Buffer>;
}

/** Files that LevelDB has written. The database is opened `runs` times, so that tables are created and compacted. */
async function levelFiles(runs: number): Promise<LevelFiles> {
  const directory = await mkdtemp(join(tmpdir(), 'raft-leveldb-'));
  try {
    for (let run = 0; run < runs; run++) {
      await using database = new Level<string, Buffer>(directory, {
        valueEncoding: 'buffer',
        compression: false,
      });
      for (let n = 0; n < 200; n++)
        await database.put(`key ${(n * 7) % 211}`, Buffer.alloc((n * 31) % 900, n));
      await database.del(`key ${run}`);
    }
    {
      await using database = new Level<string, Buffer>(directory, { compression: false });
      await database.open();
    }
    const names = await readdir(directory);
    const read = (name: string): Promise<Buffer> => readFile(join(directory, name));
    const tables = names.filter((name) => name.endsWith('.ldb'));
    return {
      manifest: await read(names.find((name) => name.startsWith('MANIFEST')) ?? ''),
      tables: new Map(
        await Promise.all(tables.map(async (name) => [Number.parseInt(name, 10), await read(name)] as const)),
      ),
    };
  } finally {
    await rm(directory, { recursive: true });
  }
}

describe('the LevelDB table check', () => {
  it('accepts an intact table, and detects a change to any byte', async () => {
    const { tables } = await levelFiles(2);
    expect(tables.size).toBeGreaterThan(0);
    for (const table of tables.values()) {
      expect(isTableIntact(table)).toBe(true);
      const unnoticed: number[] = [];
      const step = Math.ceil(table.length / 1_000);
      for (let at = 0; at < table.length; at += at < table.length - 48 - step ? step : 1) {
        const changed = Buffer.from(table);
        changed.writeUInt8(changed.readUInt8(at) ^ (1 << (at % 8)), at);
        if (isTableIntact(changed)) unnoticed.push(at - table.length);
      }
      // The footer has unused room for longer numbers.
      expect(unnoticed.every((at) => at >= -44 && at < -8)).toBe(true);
      expect(isTableIntact(table.subarray(0, -1))).toBe(false);
      expect(isTableIntact(Buffer.concat([table, table]))).toBe(false);
    }
  });

  it('rejects random data', async () => {
    const magic = Buffer.from('57fb808b247547db', 'hex');
    await fc.assert(
      fc.property(bytesUpTo(300), (bytes) => {
        expect(isTableIntact(Buffer.from(bytes))).toBe(false);
        expect(isTableIntact(Buffer.concat([bytes, magic]))).toBe(false);
      }),
      { numRuns: scaled(2_000) },
    );
  });
});

describe('the LevelDB manifest reader', () => {
  it('lists exactly the live tables', async () => {
    for (const runs of [1, 3, 8]) {
      const { manifest, tables } = await levelFiles(runs);
      const live = liveTables(manifest);
      expect(live.size).toBeGreaterThan(0);
      // A compaction that was interrupted by closing may have left another table.
      for (const number of live) expect([...tables.keys()]).toContain(number);
      if (runs === 1) expect(live.size).toBe(tables.size);
    }
  });

  it('reads a truncated manifest up to its last complete record', async () => {
    const { manifest } = await levelFiles(3);
    const all = liveTables(manifest);
    expect(liveTables(Buffer.concat([manifest, Buffer.from('torn at the end of it')]))).toEqual(all);
    for (let size = 0; size < manifest.length; size++) {
      for (const number of liveTables(manifest.subarray(0, size))) expect(number).toBeLessThan(100);
    }
  });
});

it('the checksum is the CRC-32C of RFC 3720', () => {
  expect(crc32c(Buffer.from('123456789'))).toBe(0xe3069283);
  expect(crc32c(Buffer.alloc(32))).toBe(0x8a9136aa);
});

/** The extraction of a move's archive with the real tar, also if the old host's archive is cut off or malicious. */
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { expect, test } from 'vitest';
import { ArchiveCounter } from '../../../src/cli/spread/move/archive.ts';
import { ExtractionFailed, extract } from '../../../src/cli/spread/move/extract.ts';
import { run } from '../../support/command.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

const LONG_LINK = 'x'.repeat(200);
const ZERO_BYTES = 2_048;

/** A directory `data`, whose last file looks like the end of an archive, and an empty directory `outside` beside it. */
function sample(): string {
  const root = temporaryDirectory();
  for (const name of ['data', 'outside']) mkdirSync(join(root, name));
  writeFileSync(join(root, 'data/rows'), 'newest');
  writeFileSync(join(root, 'data/zeros'), Buffer.alloc(ZERO_BYTES));
  symlinkSync(LONG_LINK, join(root, 'data/long'));
  return root;
}

async function archiveOf(root: string, ...words: readonly string[]): Promise<Buffer> {
  const options = ['--format=posix', '--blocking-factor=1', '--sort=name', '--absolute-names'];
  await run(['tar', '--create', '--file=archive', ...options, ...words], { cwd: root });
  return readFileSync(join(root, 'archive'));
}

function extractIn(root: string, archive: Buffer): Promise<string> {
  mkdirSync(join(root, 'staging'));
  return extract(Readable.from([archive]), join(root, 'staging'), new ArchiveCounter());
}

test('a complete archive is extracted', async () => {
  const root = sample();
  const top = await extractIn(root, await archiveOf(root, 'data'));
  expect(readFileSync(join(top, 'rows'), 'utf8')).toBe('newest');
});

test.each([1, 100, 512, 4_097])(
  'an archive in chunks of %i bytes is complete only at its last byte',
  async (size) => {
    const archive = await archiveOf(sample(), 'data');
    const counter = new ArchiveCounter();
    for (let offset = 0; offset < archive.length; offset += size) {
      expect(counter.isComplete).toBe(false);
      counter.add(archive.subarray(offset, offset + size));
    }
    expect(counter).toMatchObject({
      isComplete: true,
      contentBytes: 'newest'.length + ZERO_BYTES + LONG_LINK.length,
    });
  },
);

test('the size in an extended header counts, as for a file of 8 GiB', async () => {
  const root = sample();
  const counter = new ArchiveCounter();
  counter.add(await archiveOf(root, '--pax-option=size:=9000000000', 'data/rows'));
  expect(counter).toMatchObject({ isComplete: false, contentBytes: 9_000_000_000 });
});

test('an archive that is cut off between two entries is rejected, although it ends in zeros', async () => {
  const root = sample();
  const archive = await archiveOf(root, 'data');
  await expect(extractIn(root, archive.subarray(0, -1_024))).rejects.toThrow('cut off');
});

test('text in place of an archive is rejected', async () => {
  await expect(extractIn(sample(), Buffer.from('Welcome!\n'.repeat(500)))).rejects.toThrow(ExtractionFailed);
});

test.each([
  ['a name with ..', () => ['--transform=s|data/rows|data/../../outside/rows|', 'data']],
  ['an absolute name', (root: string) => [`--transform=s|data/rows|${root}/outside/rows|`, 'data']],
  ['a file behind a link', () => ['--transform=s|data/rows|data/out/rows|', 'data']],
  ['a link as its top directory', () => ['--transform=s|data/out|data|', 'data/out']],
])('an archive with %s is rejected, and writes nothing outside', async (_, wordsIn) => {
  const root = sample();
  symlinkSync(join(root, 'outside'), join(root, 'data/out'));
  await expect(extractIn(root, await archiveOf(root, ...wordsIn(root)))).rejects.toThrow(ExtractionFailed);
  expect(readdirSync(join(root, 'outside'))).toEqual([]);
});

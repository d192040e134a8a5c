/** The passes of a move's copy with real rsync and a real file system, and changes that sizes and times do not reveal. */
import { spawn } from 'node:child_process';
import { mkdirSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Mirror, type Pass } from '../../../src/cli/spread/move/mirror.ts';
import { startConfined } from '../../../src/cli/spread/move/rsync.ts';
import { runScript, sessionOf } from '../../../src/cli/spread/session.ts';
import { run } from '../../support/command.ts';
import { listingOf } from '../../support/docker/moving-store.ts';
import { until } from '../../support/eventually.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

/** Maps the file `mapped`, and writes a byte for each line of its input. */
const WRITER = `
import mmap, sys
file = open('mapped', 'r+b')
pages = mmap.mmap(file.fileno(), 0)
for line in sys.stdin:
    pages[0] += 1
    print(flush=True)`;

/** A source that `script` has filled, and its mirror. `prefix` goes before each command that reads the source. */
async function mirrored(script: string, prefix: readonly string[] = []) {
  const directory = temporaryDirectory();
  const [source = '', copy = ''] = ['source', 'copy'].map((name) => join(directory, name));
  for (const path of [source, copy]) mkdirSync(path);
  const shell = (line: string): Promise<string> => run(['sh', '-ec', line], { cwd: source });
  await shell(script);
  const origin = {
    path: source,
    start: async (words: readonly string[]) => sessionOf(spawn('env', [...prefix, ...words])),
  };
  const mirror = new Mirror(copy);
  const progress: (readonly number[])[] = [];
  const pass = (by: Mirror = mirror): Promise<Pass> =>
    by.update(origin, (...sizes) => progress.push(sizes), new AbortController().signal);
  const expectSame = async (): Promise<void> =>
    expect(await listingOf([copy])).toEqual(await listingOf([source]));
  return { directory, source, copy, shell, pass, progress, expectSame };
}

test('a pass finds every hidden change, and reads no other file', async () => {
  const { source, shell, pass, expectSame } = await mirrored(`
    mkdir live next; echo 1 >live/rows; echo 2 >next/rows; echo 1 >rewritten; echo 1 >linked; ln linked split
    echo 1 >untouched; echo 1 >deleted; head -c 4096 /dev/zero >mapped; touch -d @5 * */rows`);
  using writer = sessionOf(spawn('python3', ['-c', WRITER], { cwd: source }));
  const write = (): Promise<unknown> =>
    new Promise((resolve) => {
      writer.output.once('data', resolve);
      writer.input.write('\n');
    });
  await write();
  await pass();
  await until(
    'all ctimes are older than the last pass',
    async () => (await pass()).listing.changed?.size === 0,
  );

  await write();
  await shell(`
    mv live swapped; mv next live; echo 2 >rewritten; rm split deleted; echo 2 >split; touch -d @5 rewritten split`);
  const { listing, flaw } = await pass();
  expect(flaw).toBeNull();
  expect(listing.changed).toEqual(
    new Set(['live/rows', 'swapped/rows', 'rewritten', 'linked', 'split', 'mapped']),
  );
  await expectSame();
});

test('a new attempt receives only what differs, also in a file that a power cut has damaged', async () => {
  const { copy, shell, pass, progress, expectSame } = await mirrored(
    'head -c 20000000 /dev/urandom >table; truncate -s 200MB holes',
  );
  expect((await pass()).receivedBytes).toBeLessThan(30_000_000);
  expect(progress.at(-1)).toEqual([220_000_000, 220_000_000]);
  await shell(
    `rm holes; dd if=/dev/zero of=${copy}/table bs=4k count=1 conv=notrunc; touch -r table ${copy}/table`,
  );
  expect((await pass(new Mirror(copy))).receivedBytes).toBeLessThan(100_000);
  await expectSame();
});

test('a directory that cannot be read is a flaw of the pass', async () => {
  const withoutPrivileges = ['setpriv', '--bounding-set=-all', '--inh-caps=-all'];
  const { pass } = await mirrored('mkdir tables; echo 1 >tables/orders; chmod 0 tables', withoutPrivileges);
  expect((await pass()).flaw).toMatch(/tables.*Permission denied/);
});

test('a link that becomes a directory leads no write out of the copy', async () => {
  const { directory, shell, pass, expectSame } = await mirrored(
    'mkdir ../outside; ln -s "$PWD/../outside" tables',
  );
  await pass();
  await shell('rm tables; mkdir tables; echo 1 >tables/orders');
  await pass();
  await expectSame();
  expect(readdirSync(join(directory, 'outside'))).toEqual([]);
});

test('the receiver can write to the copy, but not to the programs, and finds no other file of the host', async () => {
  const [copy, other] = [temporaryDirectory(), temporaryDirectory()];
  const script = `touch /data/rows; test -w /usr && echo programs; ls -d ${other} /proc/*/root${other}`;
  expect((await runScript(startConfined(copy, ['sh']), script)).output).toBe('');
  expect(readdirSync(copy)).toEqual(['rows']);
});

/** `down --purge` deletes only the files of tsflannel. */

import { existsSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { purgeDataDirectory } from '../../../../../src/agent/operations/teardown/purge.ts';
import { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import { temporaryDirectory } from '../../../../support/temporary-directory.ts';

const OURS = [
  'identity.json',
  'lock',
  'cluster.json',
  'clock.json',
  'ca.key',
  '.ca.key.0123456789ab',
  'raft-2/log',
  'backups/epoch-1-index-000000000042.snapshot',
];

function fill(directory: string, files: readonly string[]): string {
  for (const path of files.map((file) => join(directory, file))) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, '');
  }
  return directory;
}

const directoryWith = (...files: readonly string[]) => fill(join(temporaryDirectory(), 'data'), files);
const contents = (directory: string) => readdirSync(directory, { recursive: true }).sort();

test('a directory with only our files is removed, temporary ones included', async () => {
  const directory = directoryWith(...OURS);
  expect(await purgeDataDirectory(directory, true)).toEqual({ removed: [directory], stays: [] });
  expect(existsSync(directory)).toBe(false);
});

test('foreign files stay and are named, also among the backups', async () => {
  const directory = directoryWith(...OURS, 'backups/dump.sql', 'ca.crt');
  expect(await purgeDataDirectory(directory, true)).toEqual({
    removed: [`tsflannel's files in ${directory}`],
    stays: [expect.stringMatching(/unknown files: backups, ca\.crt\. Move those that you need/)],
  });
  expect(contents(directory)).toEqual(['backups', 'backups/dump.sql', 'ca.crt']);
});

test('an unused directory with only the lock of this command is removed silently', async () => {
  const directory = directoryWith('lock');
  expect(await purgeDataDirectory(directory, false)).toEqual({ removed: [], stays: [] });
  expect(existsSync(directory)).toBe(false);
});

test('in a directory that tsflannel has never used, files with our names stay', async () => {
  await using cluster = await TestCluster.create();
  const host = cluster.addHost('vps');
  fill(host.dataDir, ['ca.key', 'raft/peers', 'subnet.env']);
  expect(await host.json('down --purge --yes')).toMatchObject({
    removed: [],
    stays: [expect.stringContaining(`Kept ${host.dataDir},`)],
  });
  expect(contents(host.dataDir)).toEqual(['ca.key', 'raft', 'raft/peers', 'subnet.env']);
});

test('a directory behind a symbolic link is emptied', async () => {
  const directory = directoryWith(...OURS);
  const link = `${directory}-link`;
  symlinkSync(directory, link);
  expect(await purgeDataDirectory(link, true)).toEqual({ removed: [link], stays: [] });
  expect(contents(directory)).toEqual([]);
});

test('a file named backups is no obstacle, but an unreadable directory fails the purge', async () => {
  expect((await purgeDataDirectory(directoryWith('backups'), true)).stays).toHaveLength(1);
  const loop = join(temporaryDirectory(), 'loop');
  symlinkSync(loop, loop);
  await expect(purgeDataDirectory(loop, true)).rejects.toMatchObject({ code: 'ELOOP' });
});

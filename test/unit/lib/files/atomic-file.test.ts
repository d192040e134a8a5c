import { chmod, mkdir, readdir, readFile, stat, symlink, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeEach, expect, it } from 'vitest';
import { readFileBounded, writeFileAtomic } from '../../../../src/lib/files/atomic-file.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

let directory = '';
let path = '';
beforeEach(() => {
  directory = temporaryDirectory();
  path = join(directory, 'file');
});

it('an atomic write replaces the whole file with the requested mode, whatever the umask', async () => {
  await writeFile(path, 'a much longer text before', { mode: 0o600 });
  const umask = process.umask(0o077);
  try {
    await writeFileAtomic(path, 'new', { mode: 0o644 });
  } finally {
    process.umask(umask);
  }
  expect(await readFile(path, 'utf8')).toBe('new');
  expect((await stat(path)).mode & 0o777).toBe(0o644);
  expect(await readdir(directory)).toEqual(['file']);
});

it('missing parents get their mode whatever the umask, and existing ones keep theirs', async () => {
  await chmod(directory, 0o700);
  const umask = process.umask(0o077);
  try {
    await writeFileAtomic(join(directory, 'a/b/file'), '', { mode: 0o644, parentMode: 0o755 });
  } finally {
    process.umask(umask);
  }
  const modeOf = async (name: string): Promise<number> => (await stat(join(directory, name))).mode & 0o777;
  expect([await modeOf('.'), await modeOf('a'), await modeOf('a/b')]).toEqual([0o700, 0o755, 0o755]);
});

it('an atomic write replaces a symlink and leaves its target unchanged', async () => {
  const target = join(directory, 'target');
  await writeFile(target, 'kept');
  await symlink(target, path);
  await writeFileAtomic(path, 'new', { mode: 0o644 });
  expect(await readFile(target, 'utf8')).toBe('kept');
  expect(await readFile(path, 'utf8')).toBe('new');
});

it('an atomic write creates parent directories only on request', async () => {
  const deep = join(directory, 'a', 'b', 'file');
  await expect(writeFileAtomic(deep, '', { mode: 0o644 })).rejects.toMatchObject({
    code: 'ENOENT',
    path: deep,
  });
  await writeFileAtomic(deep, new Uint8Array([1]), { mode: 0o644, parentMode: 0o755 });
  expect(await readFile(deep)).toEqual(Buffer.of(1));
});

it('a failed atomic write leaves no temporary file', async () => {
  await mkdir(path);
  await writeFile(join(path, 'inside'), '');
  await expect(writeFileAtomic(path, 'new', { mode: 0o644 })).rejects.toMatchObject({ code: 'EISDIR', path });
  expect(await readdir(directory)).toEqual(['file']);
});

it('the bounded file reader reads only small regular files', async () => {
  expect(await readFileBounded(path, 3)).toBeUndefined();
  await writeFile(path, 'abc');
  expect(await readFileBounded(path, 3)).toEqual(Buffer.from('abc'));
  expect(await readFileBounded(path, 2)).toHaveLength(0);
  expect(await readFileBounded(directory, 2)).toHaveLength(0);
  await chmod(path, 0o600);
  await expect(readFileBounded(join(path, 'x'), 2)).rejects.toThrow('ENOTDIR');
});

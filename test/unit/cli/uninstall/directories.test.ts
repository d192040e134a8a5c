import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { DEFAULT_RUN_DIR } from '../../../../src/cli/options.ts';
import { removeDirectories } from '../../../../src/cli/uninstall/directories.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

function addFiles(directory: string, names: readonly string[]): void {
  mkdirSync(directory, { recursive: true });
  for (const name of names) writeFileSync(join(directory, name), '');
}

test('the default run directory is read and removed below the root', async () => {
  const root = temporaryDirectory();
  addFiles(join(root, DEFAULT_RUN_DIR), ['left-by-this-test']);
  expect(await removeDirectories(root, DEFAULT_RUN_DIR)).toEqual([]);
  expect(existsSync(join(root, DEFAULT_RUN_DIR))).toBe(false);
});

test("a run directory of the user's choice is removed only if it is empty", async () => {
  const [root, parent] = [temporaryDirectory(), temporaryDirectory()];
  addFiles(join(parent, 'shared'), ['other.pid']);
  expect(await removeDirectories(root, join(parent, 'shared'))).toEqual([expect.stringContaining('Kept')]);
  expect(existsSync(join(parent, 'shared/other.pid'))).toBe(true);

  addFiles(join(parent, 'empty'), []);
  expect(await removeDirectories(root, join(parent, 'empty'))).toEqual([]);
  expect(existsSync(join(parent, 'empty'))).toBe(false);
});

/**
 * The release that users upgrade from, as a package in a temporary directory: `released-build.tgz` is commit 08b84b3 in
 * one file, as `esbuild src/main.ts --bundle --format=esm --platform=node --packages=external` makes it. Its dependencies
 * are those of the repository.
 */
import { execFile } from 'node:child_process';
import { mkdtemp, rm, symlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const archive = fileURLToPath(new URL('./released-build.tgz', import.meta.url));
const dependencies = fileURLToPath(new URL('../../node_modules', import.meta.url));

export interface ReleasedBuild extends AsyncDisposable {
  readonly executable: string;
}

export async function unpackReleasedBuild(): Promise<ReleasedBuild> {
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-released-'));
  await promisify(execFile)('tar', ['-xzf', archive, '-C', directory]);
  const root = join(directory, 'package');
  await symlink(dependencies, join(root, 'node_modules'));
  return {
    executable: join(root, 'main.js'),
    [Symbol.asyncDispose]: () => rm(directory, { recursive: true }),
  };
}

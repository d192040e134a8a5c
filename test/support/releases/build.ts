/** The program of a release, unpacked into a temporary directory. Its dependencies are those of the repository. */
import { execFile } from 'node:child_process';
import { mkdtemp, readFile, rm, symlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { repository } from '../repository.ts';
import { releasePath } from './releases.ts';

const dependencies = join(repository, 'node_modules');

export interface ReleasedBuild extends AsyncDisposable {
  readonly executable: string;
}

export async function unpackReleasedBuild(release: string): Promise<ReleasedBuild> {
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-released-'));
  await promisify(execFile)('tar', ['-xzf', releasePath(release, 'build.tgz'), '-C', directory]);
  const root = join(directory, 'package');
  await symlink(dependencies, join(root, 'node_modules'));
  const { bin } = JSON.parse(await readFile(join(root, 'package.json'), 'utf8'));
  return {
    executable: join(root, bin.tsflannel),
    [Symbol.asyncDispose]: () => rm(directory, { recursive: true }),
  };
}

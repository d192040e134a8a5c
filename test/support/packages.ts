/** Makes the packages of this tree, and fetches Nodes to install them on, with the scripts that a release uses. */
import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { repositoryRoot } from '../lab/agent.ts';
import { run } from '../lab/command.ts';

export const repository: string = repositoryRoot(fileURLToPath(new URL('.', import.meta.url)));

const TIMEOUT_MS = 240_000;
/** What a package is made of. */
const SOURCES = ['src', 'raft', 'test', 'deploy', 'docs'];

/** `npm pack` in a copy of the tree, so that nothing of an earlier build is in it. Returns the tarball. */
export async function pack(directory: string): Promise<string> {
  mkdirSync(directory, { recursive: true });
  const files = readdirSync(repository, { withFileTypes: true }).filter(
    (entry) => SOURCES.includes(entry.name) || (entry.isFile() && !entry.name.startsWith('.')),
  );
  for (const { name } of files) cpSync(join(repository, name), join(directory, name), { recursive: true });
  symlinkSync(join(repository, 'node_modules'), join(directory, 'node_modules'));
  await run(['npm', 'pack', '--silent'], { cwd: directory, timeoutMs: TIMEOUT_MS });
  const [tarball] = readdirSync(directory).filter((name) => name.endsWith('.tgz'));
  if (tarball === undefined) throw new Error(`npm pack made nothing in ${directory}`);
  return join(directory, tarball);
}

/** Returns the .deb; what `npm` has fetched once comes from its cache. */
export async function buildDeb(tarball: string, directory: string, architecture?: string): Promise<string> {
  const script = join(repository, 'deploy/debian/build.sh');
  const words = [script, tarball, directory, ...(architecture === undefined ? [] : [architecture])];
  return (await run(words, { timeoutMs: TIMEOUT_MS })).trim();
}

/** The Node versions that deploy/node.sha512 pins for a CPU; the packages bundle the first. */
export function pinnedNodes(cpu: string): readonly string[] {
  return readFileSync(join(repository, 'deploy/node.sha512'), 'utf8')
    .split('\n')
    .flatMap((line) => (line.startsWith('#') ? [] : [line.split(' ')]))
    .flatMap(([version = '', architecture]) => (architecture === cpu ? [version] : []));
}

/** Returns a directory to be put on a PATH, with this Node and the machine's npm. */
export async function fetchNode(directory: string, version: string): Promise<string> {
  await run([join(repository, 'deploy/fetch-node.sh'), process.arch, directory, version], {
    timeoutMs: TIMEOUT_MS,
  });
  return withNpm(join(directory, 'bin'));
}

/** npm runs on whichever Node comes first on the PATH. */
export async function withNpm(bin: string): Promise<string> {
  symlinkSync((await run(['sh', '-c', 'readlink -f "$(command -v npm)"'])).trim(), join(bin, 'npm'));
  return bin;
}

/** A directory with the Node that runs this. */
export async function ownNode(directory: string): Promise<string> {
  mkdirSync(directory, { recursive: true });
  symlinkSync(process.execPath, join(directory, 'node'));
  return withNpm(directory);
}

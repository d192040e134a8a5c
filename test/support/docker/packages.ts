/** Creates the packages of this tree, and fetches Nodes to install them on, with the scripts that a release uses. */
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { run } from '../command.ts';
import { repository } from '../repository.ts';

const TIMEOUT_MS = 240_000;
const NPM_OPTIONS = ['--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline'];
/** The folders that a build needs. */
const SOURCES = ['src', 'raft', 'test', 'deploy', 'docs'];

/** Builds and packs a copy of the tree as a release does, so that nothing of an earlier build is in it. Returns the tarball. */
export async function pack(directory: string): Promise<string> {
  copyTree(directory, SOURCES);
  await run(['npm', 'ci', ...NPM_OPTIONS], { cwd: directory, timeoutMs: TIMEOUT_MS });
  return await npmPack(directory);
}

/** Creates a git repository of this tree, including its uncommitted changes. */
export async function commitTree(directory: string): Promise<void> {
  copyTree(directory, [...SOURCES, '.gitignore']);
  const script = 'git init; git add .; git -c user.name=test -c user.email=test@localhost commit -qm tree';
  await run(['sh', '-ec', script], { cwd: directory, timeoutMs: TIMEOUT_MS });
}

/**
 * Packs the build that the tests run, which saves compiling everything again. Returns the tarball. It lacks the
 * dependencies, so it serves only to build the other packages.
 */
export async function packBuilt(directory: string): Promise<string> {
  copyTree(directory, JSON.parse(readFileSync(join(repository, 'package.json'), 'utf8')).files);
  cpSync(join(repository, 'deploy/build/npm-prepare.sh'), join(directory, 'deploy/build/npm-prepare.sh'));
  await run([
    process.execPath,
    join(repository, 'dist/deploy/generate/man-pages.js'),
    join(directory, 'dist/man'),
  ]);
  return await npmPack(directory, '--ignore-scripts');
}

/** Copies the files at the top of the tree, and those of `paths` that exist. */
function copyTree(directory: string, paths: readonly string[]): void {
  const top = readdirSync(repository, { withFileTypes: true }).filter(
    (entry) => entry.isFile() && !entry.name.startsWith('.'),
  );
  for (const path of [...top.map(({ name }) => name), ...paths])
    if (existsSync(join(repository, path)))
      cpSync(join(repository, path), join(directory, path), { recursive: true });
}

async function npmPack(directory: string, ...options: readonly string[]): Promise<string> {
  await run(['npm', 'pack', '--silent', ...options], { cwd: directory, timeoutMs: TIMEOUT_MS });
  const tarball = readdirSync(directory).find((name) => name.endsWith('.tgz'));
  if (tarball === undefined) throw new Error(`npm pack made nothing in ${directory}`);
  return join(directory, tarball);
}

/** Builds the Debian package and returns its path. What npm has fetched before comes from its cache. */
export async function buildDeb(tarball: string, directory: string, architecture = ''): Promise<string> {
  const env = { npm_config_prefer_offline: 'true' };
  const script = join(repository, 'deploy/debian/build.sh');
  return (await run([script, tarball, directory, architecture], { env, timeoutMs: TIMEOUT_MS })).trim();
}

/** Builds the self-contained archive and returns its path. */
export async function buildArchive(tarball: string, directory: string, cpu: string): Promise<string> {
  const env = { GZIP_LEVEL: '1', npm_config_prefer_offline: 'true' };
  const script = join(repository, 'deploy/archive/build.sh');
  return (await run([script, tarball, directory, cpu], { env, timeoutMs: TIMEOUT_MS })).trim();
}

/** The Node versions that deploy/release/node.sha512 pins for a CPU; the packages bundle the first. */
export function pinnedNodes(cpu: string): readonly string[] {
  return readFileSync(join(repository, 'deploy/release/node.sha512'), 'utf8')
    .split('\n')
    .flatMap((line) => (line.startsWith('#') ? [] : [line.split(' ')]))
    .flatMap(([version = '', architecture]) => (architecture === cpu ? [version] : []));
}

/** Returns a directory for the PATH, with this version of Node and the machine's npm, which then runs on that Node. */
export async function installNode(directory: string, version: string): Promise<string> {
  const bin = join(directory, 'bin');
  mkdirSync(bin, { recursive: true });
  if (version === process.versions.node) symlinkSync(process.execPath, join(bin, 'node'));
  else
    await run([join(repository, 'deploy/release/fetch-node.sh'), process.arch, directory, version], {
      timeoutMs: TIMEOUT_MS,
    });
  symlinkSync((await run(['sh', '-c', 'readlink -f "$(command -v npm)"'])).trim(), join(bin, 'npm'));
  return bin;
}

/** Returns a directory for the PATH, with this major version of npm. */
export async function installNpm(directory: string, major: number): Promise<string> {
  await run(['npm', 'install', '--prefix', directory, ...NPM_OPTIONS, `npm@${major}`], {
    timeoutMs: TIMEOUT_MS,
  });
  return join(directory, 'node_modules/.bin');
}

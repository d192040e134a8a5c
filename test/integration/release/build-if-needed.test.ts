/**
 * When and how install-over-ssh.sh builds in a clone. The compiler, Docker and ssh are fakes here, and
 * docker/packages/from-clone has the real ones.
 */
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { beforeEach, expect, test } from 'vitest';
import { Program, type RunResult, tryRun } from '../../support/command.ts';
import { repository } from '../../support/repository.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

const SCRIPTS = [
  'install-over-ssh.sh',
  'release/build-if-needed.sh',
  'release/sources.sh',
  'release/node.sha512',
  'build/check-node.sh',
  'prepare/prepare.sh',
  'prepare/prepare-node.sh',
];
/** The only programs of this machine that the scripts find. */
const TOOLS =
  'awk bash cat cp dirname find grep id ls mkdir mktemp mv rm sed sh sha256sum sleep sort stat tail tar touch wc';

/** Its installer prints the text of src/main.ts. It first runs the file `during-build`, if there is one. */
const RELEASE = `set -e
echo "built with $(node --version)" >>calls
sources=$(deploy/release/sources.sh)
[ ! -e during-build ] || . ./during-build
mkdir -p out/1.2.3
cp deploy/install-over-ssh.sh out/1.2.3
echo "echo installed $(cat src/main.ts)" >out/1.2.3/install.sh
cd out/1.2.3
echo $sources >.sources
[ "$*" != --quick ] || echo quick >>.sources
touch tsflannel-1.2.3-linux-x64.tar.gz
sha256sum install.sh *.gz >SHA256SUMS`;

const SSH = `case $* in *Invalid*) exit 255 ;; *-G*) exit ;; esac
shift $(($# - 1))
PATH=$PWD/host:$PATH exec sh -c "$1"`;

let clone: string;

function put(path: string, text: string): void {
  mkdirSync(dirname(join(clone, path)), { recursive: true });
  writeFileSync(join(clone, path), text, { mode: 0o755 });
}
const putProgram = (path: string, script: string): void => put(path, `#!/bin/sh\n${script}\n`);
const putNode = (path: string, version: string): void =>
  putProgram(
    path,
    `case $1 in --version) echo v${version} ;; --print) echo x64 ;; -e) [ ${Number.parseInt(version, 10)} -ge 26 ] ;; esac`,
  );
const putDocker = (): void =>
  putProgram('bin/docker', '[ $1 = run ] || exit 0; echo "docker $*" >>calls; deploy/release/release.sh');

beforeEach(() => {
  clone = join(temporaryDirectory(), 'my clone');
  for (const name of SCRIPTS) cpSync(join(repository, 'deploy', name), join(clone, 'deploy', name));
  put('calls', '');
  put('src/main.ts', 'first');
  putProgram('deploy/release/release.sh', RELEASE);
  putNode('bin/node', '26.0.0');
  putProgram('bin/npm', '');
  putProgram('bin/ssh', SSH);
  putProgram('bin/uname', 'echo Linux');
  putProgram('host/uname', 'echo Linux x86_64');
  putProgram('host/id', 'echo 0');
  execFileSync('sh', ['-ec', `for tool in ${TOOLS}; do ln -s "$(command -v $tool)" bin; done`], {
    cwd: clone,
  });
});

const options = () => ({ cwd: clone, env: { PATH: join(clone, 'bin'), HOME: clone, CDPATH: '.' } });
const install = (line = 'deploy/install-over-ssh.sh a'): Promise<RunResult> =>
  tryRun(['sh', ...line.split(' ')], options());
const calls = (): readonly string[] => readFileSync(join(clone, 'calls'), 'utf8').match(/.+/g) ?? [];
const installed = (text: string): object => ({ code: 0, stdout: `==> a\ninstalled ${text}\n` });
const refused = (pattern: RegExp): object => ({
  code: 1,
  stdout: '',
  stderr: expect.stringMatching(pattern),
});

test('builds once for the same sources, and says how long that takes', async () => {
  expect(await install()).toMatchObject({
    ...installed('first'),
    stderr: expect.stringMatching(/Building the release with Node.*minutes/),
  });
  put('notes.txt', 'not a source');
  expect(await install()).toMatchObject({ ...installed('first'), stderr: '' });
  expect(calls()).toEqual(['built with v26.0.0']);
  expect(readFileSync(join(clone, 'out/1.2.3/.sources'), 'utf8')).toMatch(/^quick$/m);
});

test('a whole release serves a quick build, but a quick release does not serve a whole build', async () => {
  const counts: number[] = [];
  for (const option of [' --quick', ' --quick', '', '', ' --quick']) {
    expect(await install(`deploy/release/build-if-needed.sh${option}`)).toMatchObject({ code: 0 });
    counts.push(calls().length);
  }
  expect(counts).toEqual([1, 1, 2, 2, 2]);
});

test.each([
  ['a source has changed', 'src/main.ts', 'second'],
  ['a source is new', 'docs/new.md', 'first'],
  ['a file of the release is damaged', 'out/1.2.3/install.sh', 'first'],
])('builds again if %s', async (_, path, expected) => {
  await install();
  put(path, 'second');
  expect(await install()).toMatchObject(installed(expected));
  expect(calls()).toHaveLength(2);
});

test.each([
  ['fails', 'exit 1', /The build has failed.*Nothing was installed/s],
  ['is overtaken by an edit', 'echo third >src/main.ts', /sources have changed during the build/],
])('installs nothing if the build %s, although out/ has an older one', async (_, during, message) => {
  await install();
  put('src/main.ts', 'second');
  put('during-build', during);
  expect(await install()).toMatchObject(refused(message));
});

test('installs nothing after Ctrl-C during the build, and reports no error', async () => {
  await install();
  put('src/main.ts', 'second');
  put('during-build', `sh -c 'echo compiling; exec sleep 60'`);
  const script = new Program(['sh', 'deploy/install-over-ssh.sh', 'a'], { ...options(), ownSession: true });
  await script.line(/compiling/);
  process.kill(-script.pid, 'SIGINT');
  expect([await script.exited, script.stdout]).toEqual([1, '']);
  expect(script.stderr).toContain('Interrupted');
  expect(script.stderr).not.toContain('error');
});

test.each([
  ['--init a --encryption wireguard', 2],
  ['-o Invalid=yes a', 1],
  ['--help', 0],
])('builds nothing for the arguments %s', async (words, code) => {
  expect(await install(`deploy/install-over-ssh.sh ${words}`)).toMatchObject({ code });
  expect(calls()).toEqual([]);
});

test('the copy in a release never builds', async () => {
  await install();
  put('src/main.ts', 'second');
  expect(await install('out/1.2.3/install-over-ssh.sh a')).toMatchObject(installed('first'));
  rmSync(join(clone, 'out/1.2.3/SHA256SUMS'));
  expect(await install('out/1.2.3/install-over-ssh.sh a')).toMatchObject(refused(/has no SHA256SUMS/));
  expect(calls()).toHaveLength(1);
});

test('replaces an older Node', async () => {
  putNode('bin/node', '18.19.0');
  putProgram('deploy/release/fetch-node.sh', 'mkdir -p "$2/bin"; cp pinned "$2/bin/node"');
  putProgram('deploy/prepare/fetch-npm.sh', '');
  putNode('pinned', '26.15.1');
  expect(await install()).toMatchObject(installed('first'));
  expect(calls()).toEqual(['built with v26.15.1']);
});

test.each([
  ['without npm', () => rmSync(join(clone, 'bin/npm'))],
  ['on macOS', () => putProgram('bin/uname', 'echo Darwin')],
])('builds in Docker %s', async (_, change) => {
  change();
  putDocker();
  expect(await install()).toMatchObject(installed('first'));
  expect(calls()[0]).toContain('my clone:/clone node:26 /clone/deploy/release-in-container.sh --quick');
});

test('names both ways to build if the machine has neither, or its Docker does not respond', async () => {
  rmSync(join(clone, 'bin/node'));
  expect(await install()).toMatchObject(refused(/needs Docker, or Node and npm on Linux. Install/));
  putProgram('bin/docker', 'exit 1');
  expect(await install()).toMatchObject(refused(/needs Docker, or Node and npm on Linux.*"docker version"/));
});

test('the checksum of the sources is the same with the sha256sum of Git Bash', async () => {
  const checksum = (): Promise<RunResult> => install('deploy/release/sources.sh');
  const onLinux = await checksum();
  rmSync(join(clone, 'bin/sha256sum'));
  putProgram('bin/sha256sum', `PATH='${process.env['PATH']}' exec sha256sum --binary "$@"`);
  expect(onLinux.stdout).toMatch(/^[\da-f]{64}\n$/);
  expect(await checksum()).toMatchObject({ stdout: onLinux.stdout });
});

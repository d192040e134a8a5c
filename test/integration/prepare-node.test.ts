/** Which Node the demo and the tests use. The piece `machines` starts them with a real Node 18. */
import { cpSync, mkdirSync, readdirSync, utimesSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { tryRun } from '../support/command.ts';
import { repository } from '../support/repository.ts';
import { temporaryDirectory } from '../support/temporary-directory.ts';

/** A clone with the real preparation, on a machine whose Node has this version. */
function cloneWith(version: string) {
  const root = temporaryDirectory();
  for (const name of [
    'prepare/prepare.sh',
    'prepare/prepare-node.sh',
    'build/check-node.sh',
    'release/node.sha512',
  ])
    cpSync(join(repository, 'deploy', name), join(root, 'deploy', name));

  const put = (path: string, script: string): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  };
  put(
    'bin/node',
    `case $1 in --version) echo v${version} ;; --print) echo x64 ;; -e) [ ${Number.parseInt(version, 10)} -ge 26 ] ;; *) [ -e installed ] ;; esac`,
  );
  put('bin/npm', '[ $1 != ci ] || touch installed');
  put('pinned', 'echo pinned');
  put('deploy/release/fetch-node.sh', 'install -D pinned "$2/bin/node"');
  put('deploy/prepare/fetch-npm.sh', '');

  const run = (line: string) =>
    tryRun(['bash', '--norc', '-euc', `PATH=$PWD/bin:$PATH; . deploy/prepare/prepare.sh; ${line}`], {
      cwd: root,
    });
  return { root, put, run };
}

test.each(['26.0.0', '28.1.0'])('Node %s is used as it is', async (version) => {
  expect((await cloneWith(version).run('need_node; node --version')).stdout).toBe(`v${version}\n`);
});

test.each(['18.19.0', '24.24.0', '25.9.0'])(
  'Node %s is named in one line, and replaced by the pinned one',
  async (version) => {
    const { stdout } = await cloneWith(version).run('need_node; node --version');
    expect(stdout.trim().split('\n')).toEqual([expect.stringContaining(`v${version} is too old`), 'pinned']);
  },
);

test('a failed download leaves nothing behind, and a complete one is not repeated', async () => {
  const { root, put, run } = cloneWith('18.19.0');
  put('deploy/prepare/fetch-npm.sh', 'exit 1');
  expect(await run('need_node')).toMatchObject({ code: 1, stderr: expect.stringContaining('Install Node') });
  expect(readdirSync(join(root, 'out/node'))).toEqual([]);

  put('deploy/prepare/fetch-npm.sh', 'rm "$0"');
  expect((await run('need_node')).code).toBe(0);
  expect((await run('need_node')).code).toBe(0);
});

test('packages that do not load are installed again, once', async () => {
  const { root, put, run } = cloneWith('26.0.0');
  for (const path of ['package-lock.json', 'node_modules/.package-lock.json']) put(path, '');
  utimesSync(join(root, 'package-lock.json'), 0, 0);
  expect(await run('need_packages; need_packages')).toMatchObject({ code: 0, stdout: '\n==> npm ci\n' });
});

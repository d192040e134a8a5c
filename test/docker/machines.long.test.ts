/**
 * The README's two commands on ordinary machines, from an archive without git history. Each machine is a container with
 * Docker's default privileges. It has no route to a registry, so npm installs from a cache.
 */
import { join } from 'node:path';
import { beforeAll, expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { Lab } from '../support/lab/lab.ts';
import { repository } from '../support/repository.ts';

/** The root file systems of `need_ordinary_roots` in deploy/prepare/prepare.sh. */
const ROOTS = '/var/cache/tsflannel-ordinary-roots';
const TIMEOUT_MS = 3_600_000;
const PASSED = /\n\d{4,} passed, 0 failed, \d+ skipped files, \d+ skipped tests\n$/;
/** Even root may not create namespaces in these containers. */
const SKIPS_PRIVILEGED = /^Skipped the test files that need root, Docker or a browser: test\/docker \(\d+\)/m;
const SKIPS_SLOWER = /^Skipped the slower test files: test\/integration \(\d+\)/m;

/** Puts the archive, the pinned Node, and npm's cache into a directory. */
const PREPARE_INPUT = `
  export npm_config_cache=$1/cache
  mkdir -p "$1/packages"
  git ls-files -z | tar --create --null --files-from=- --file="$1/tree.tar"
  deploy/release/fetch-node.sh ${process.arch} "$1/node"
  deploy/prepare/fetch-npm.sh "$1/node"
  cp package.json package-lock.json "$1/packages"
  cd "$1/packages"
  npm ci --ignore-scripts --no-audit --no-fund
  npm config get registry >"$1/registry"`;

/** The cache has its place in the home directory, which deploy/prepare/prepare.sh gives to a user who has none. */
const UNPACK = `
  mkdir -p /tmp/clone/out/home
  cd /tmp/clone
  tar --extract --file /input/tree.tar
  if [ -w "$HOME" ]; then cp -R /input/cache "$HOME/.npm"; else cp -R /input/cache out/home/.npm; fi
  export npm_config_offline=true npm_config_registry=$(cat /input/registry)`;

let engine: Engine;
let input: string;

beforeAll(async () => {
  const lab = await Lab.create();
  const host = await lab.host('a', { l2: await lab.l2('lan'), address: '10.99.1.11/24' });
  input = join(host.directory, 'input');
  await run(['sh', '-ec', PREPARE_INPUT, 'sh', input], { cwd: repository, timeoutMs: TIMEOUT_MS });

  engine = await startEngine(host.netns, host.directory, [], ENGINES.at(-1));
  for (const image of ['slim', 'node18'])
    await engine.docker(['import', join(ROOTS, `${image}.tar`), image], { timeoutMs: TIMEOUT_MS });
  return () => lab[Symbol.asyncDispose]();
}, TIMEOUT_MS);

/** Runs shell lines in a fresh copy of the tree. Returns their output, and prints its last line. */
async function runIn(image: string, options: readonly string[], lines: string): Promise<string> {
  const container = ['run', '--rm', `--volume=${input}:/input:ro`, ...options, image];
  const output = await engine.docker([...container, 'sh', '-ec', `${UNPACK}\n${lines}`], {
    timeoutMs: TIMEOUT_MS,
  });
  process.stdout.write(`${image}: ${output.trimEnd().split('\n').at(-1)}\n`);
  return output;
}

test.for(['root', 'nobody'])(
  'npm test passes as %s with only the programs of node:26-slim, and names what it skips',
  { timeout: TIMEOUT_MS },
  async (user) => {
    const output = await runIn(
      'slim',
      [`--user=${user}`, `--volume=${input}/node:/usr/local:ro`],
      'exec npm test',
    );
    expect(output).toMatch(PASSED);
    expect(output).toMatch(/^not run: .* \(needs openssl\)$/m);
    expect(output).toMatch(SKIPS_PRIVILEGED);
    expect(output).toMatch(SKIPS_SLOWER);
  },
);

test('all unprivileged tests pass as nobody with only the programs of node:26-slim', {
  timeout: TIMEOUT_MS,
}, async () => {
  const options = ['--user=nobody', `--volume=${input}/node:/usr/local:ro`];
  const output = await runIn('slim', options, 'exec deploy/verify.sh --unprivileged');
  expect(output).toMatch(PASSED);
  expect(output).toMatch(SKIPS_PRIVILEGED);
  expect(output).not.toMatch(SKIPS_SLOWER);
});

test("the quick tests pass with Debian 12's Node 18, after its npm has installed the packages", {
  timeout: TIMEOUT_MS,
}, async () => {
  const output = await runIn('node18', [], 'npm ci --ignore-scripts; npm run test:quick');
  expect(output.match(/Node v18\S+ is too old/g)).toHaveLength(1);
  expect(output).toMatch(PASSED);
});

test("the demo passes with Debian 12's Node 18, which stays the machine's Node", {
  timeout: TIMEOUT_MS,
}, async () => {
  const lines = 'deploy/demo.sh --no-docker; node --version | grep -q ^v18';
  const output = await runIn('node18', ['--init', '--privileged'], lines);
  expect(output.match(/Node v18\S+ is too old/g)).toHaveLength(1);
});

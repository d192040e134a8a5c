/** The scripts that the workflows run for a tag, with local files, and with fakes of gh and docker. */
import { type SpawnSyncReturns, spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { parse } from 'yaml';
import { PIECES } from '../../long/pieces.ts';
import { needProgram } from '../../support/installed.ts';
import { repository } from '../../support/repository.ts';

const scratch = mkdtempSync(join(tmpdir(), 'tsflannel-publish-'));
afterAll(() => rmSync(scratch, { recursive: true }));

/** Runs a script in a new directory that has these files. The files and deploy/publish come first on the PATH. */
function shell(script: string, files: Readonly<Record<string, string>>): SpawnSyncReturns<string> {
  const cwd = mkdtempSync(join(scratch, 'run-'));
  mkdirSync(join(cwd, 'release'));
  for (const [name, text] of Object.entries(files)) writeFileSync(join(cwd, name), text, { mode: 0o755 });
  const publish = join(repository, 'deploy/publish');
  const env = { PATH: `${cwd}:${publish}:${process.env['PATH']}`, publish, repository };
  return spawnSync('sh', ['-ec', script], { cwd, env, encoding: 'utf8' });
}

const failure = (text: string): object => ({ status: 1, stderr: expect.stringContaining(text) });

describe('the notes of a release', () => {
  const CHANGELOG = '# Changelog\n\n## 1.0.0\n\nStable.\n\n## 1.0.0-rc.1\n\nFirst.\n\n## 0.10.0\n\nOld.\n';

  const notes = (tag: string, version: string, changelog = CHANGELOG): SpawnSyncReturns<string> =>
    shell(`node "$publish/notes.mjs" ${tag} https://example.com/repo`, {
      'package.json': JSON.stringify({ version }),
      'CHANGELOG.md': changelog,
    });

  test.each([
    ['1.0.0', 'Stable.\n'],
    ['1.0.0-rc.1', 'First.\n'],
    ['1.0.0-rc.2', 'Stable.\n'],
    ['0.10.0', 'Old.\n'],
  ])('of %s are its section of the changelog, or that of the coming release', (version, stdout) => {
    expect(notes(`v${version}`, version)).toMatchObject({ status: 0, stdout });
  });

  test.each([
    ['v1.0.0', '1.0.0-rc.1', 'package.json has 1.0.0-rc.1'],
    ['v1.0.1', '1.0.1', 'no notes for 1.0.1'],
    ['v1.0.0+build', '1.0.0+build', 'is no version'],
  ])('are refused for the tag %s on version %s', (tag, version, text) => {
    expect(notes(tag, version)).toMatchObject(failure(text));
  });

  test('have absolute links, and line breaks only where Markdown needs them', () => {
    const unchanged = '\n- Next\n  - Inner\n\n| a |\n|---|\n\n```sh\none\ntwo\n```\n\n### Title\nText\n';
    const section = `- [One](docs/a.md#b)\n  [two](#090)\n  [three](https://example.org/c)${unchanged}`;
    const base = 'https://example.com/repo/blob/v1.0.0';
    expect(notes('v1.0.0', '1.0.0', `## 1.0.0\n\n${section}`).stdout).toBe(
      `- [One](${base}/docs/a.md#b) [two](${base}/CHANGELOG.md#090) [three](https://example.org/c)${unchanged}`,
    );
  });

  test("exist for this tree's version", () => {
    const script = `cd "$repository"; node "$publish/notes.mjs" "v$(node -p 'require("./package.json").version')" .`;
    expect(shell(script, {})).toMatchObject({ status: 0, stderr: '' });
  });
});

describe('the draft', () => {
  /** Keeps the release in the folder `site`, prints how it was created, and renames files as GitHub does. */
  const gh = `#!/bin/sh -e
    case $2 in
      view) test -d site ;;
      create)
        echo "$*"
        mkdir site
        for word; do
          case $word in release/*) cp "$word" "site/$(basename "$word" | tr '~' .)" ;; esac
        done ;;
      download) cp site/* "$5" ;;
    esac`;
  const draft = (tag: string, file: string, before = ':'): SpawnSyncReturns<string> =>
    shell(`${before}; (cd release; sha256sum * >SHA256SUMS); draft.sh ${tag} release notes.md`, {
      gh,
      [`release/${file}`]: 'package',
    });

  test.each([
    ['v1.0.0', false],
    ['v1.0.0-rc.1', true],
  ])('of %s has the notes and all files, and is a prerelease: %s', (tag, isCandidate) => {
    const { status, stdout } = draft(tag, 'a.deb');
    expect(status).toBe(0);
    expect(stdout).toContain(`create ${tag} --draft --verify-tag --prerelease=${isCandidate} `);
    expect(stdout).toContain('--notes-file notes.md release/SHA256SUMS release/a.deb\na.deb: OK\n');
  });

  test('fails if a renamed file no longer matches SHA256SUMS', () => {
    expect(draft('v1.0.0-rc.1', 'a~rc.1.deb')).toMatchObject(failure('do not match SHA256SUMS'));
  });

  test('is not created twice', () => {
    expect(draft('v1.0.0', 'a.deb', 'mkdir site')).toMatchObject({ ...failure('already'), stdout: '' });
  });
});

describe('the image', () => {
  /** Prints its command, and fails to run the image for the processor in the file `broken`. */
  const docker = `#!/bin/sh -e
    echo "docker $*"
    case $* in
      run*) ! grep -qsx "$6" broken ;;
      *--push*) shift $(($# - 2)); echo '{ "containerimage.digest": "sha256:1" }' >"$1" ;;
    esac`;
  const image = (script: string): SpawnSyncReturns<string> =>
    shell(`export GITHUB_SERVER_URL=https://example.com GITHUB_REPOSITORY=repo; ${script}`, { docker });
  const steps = (log: string): readonly string[] => log.match(/--load|docker run|--push/g) ?? [];
  const TESTED = ['--load', 'docker run', '--load', 'docker run'];

  test('is only built and started unless it has a name', () => {
    const { status, stderr } = image('image.sh release');
    expect([status, steps(stderr)]).toEqual([0, TESTED]);
  });

  test('is pushed after it has started on both processors, and only its digest is printed', () => {
    const { stdout, stderr } = image('image.sh release example.com/repo:1');
    expect([stdout, steps(stderr)]).toEqual(['sha256:1\n', [...TESTED, '--push']]);
  });

  test('is not pushed if it fails on one processor', () => {
    const { status, stderr } = image('echo linux/arm64 >broken; image.sh release example.com/repo:1');
    expect([status, steps(stderr)]).toEqual([1, TESTED]);
  });
});

describe('the check of the bundled Node', () => {
  /** Creates Node's signed files in `official`, and a release whose packages contain the same binaries. */
  const SET_UP = `
    export GNUPGHOME=$PWD/gnupg
    mkdir -m 700 gnupg official
    trap 'gpgconf --kill gpg-agent' EXIT
    new_key() { gpg --quiet --batch --passphrase '' --quick-generate-key "$1" ed25519 sign; }
    sign_as() { (cd official; sha256sum *.xz | gpg --quiet --local-user "$1" --clearsign >SHASUMS256.txt.asc); }
    put() { mkdir -p "$(dirname "$2")"; echo "$1" >"$2"; }
    official() { put "$2" "node-v1.2.3-linux-$1/bin/node"; tar -cJf "official/node-v1.2.3-linux-$1.tar.xz" "node-v1.2.3-linux-$1"; }
    archive() { put "$2" tsflannel/bin/node; tar -czf "release/tsflannel-1.0.0-rc.1-linux-$1.tar.gz" tsflannel; }
    deb() {
      put "$2" root/usr/lib/tsflannel/bin/node
      put 'Package: tsflannel\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test' root/DEBIAN/control
      dpkg-deb -Znone --build root "release/tsflannel_1.0.0-rc.1_$1.deb" >/dev/null
    }

    official x64 for-x64; archive x64 for-x64; deb amd64 for-x64
    official arm64 for-arm; archive arm64 for-arm; deb arm64 for-arm
    new_key releaser; sign_as releaser
    gpg --export >official/pubring.kbx`;
  const REPLACED = 'official x64 other; archive x64 other; deb amd64 other';

  test.for<readonly [string, string, object]>([
    ['passes for the official binaries', ':', { status: 0, stdout: expect.stringMatching(/^(.+\n){4}$/) }],
    [
      'fails for another binary in an archive',
      'archive arm64 other',
      failure('arm64.tar.gz does not contain'),
    ],
    [
      'fails for another binary in a Debian package',
      'deb amd64 other',
      failure('amd64.deb does not contain'),
    ],
    ['fails for a missing package', 'rm release/*arm64.deb', failure('arm64.deb does not contain')],
    ['fails for a download that the list lacks', REPLACED, failure('a checksum that Node has signed')],
    ['fails for a list from an unknown key', 'new_key other; sign_as other', failure('no valid signature')],
    [
      'ignores a checksum below the signature',
      `${REPLACED}; (cd official; sha256sum *.xz >>SHASUMS256.txt.asc)`,
      failure('a checksum that Node has signed'),
    ],
  ])('%s', ([, change, expected], context) => {
    for (const program of ['gpg', 'gpg-agent', 'gpgv', 'xz', 'dpkg-deb']) needProgram(context, program);
    expect(shell(`${SET_UP}\n${change}\nverify-node.sh release official 1.2.3`, {})).toMatchObject(expected);
  });
});

test('a draft waits for every other job, and for pieces of the long run that exist', () => {
  const { jobs } = parse(readFileSync(join(repository, '.github/workflows/release.yml'), 'utf8'));
  expect([...jobs.draft.needs, 'draft']).toEqual(Object.keys(jobs));

  const gate: string[] = jobs['long-run'].with.pieces.split(' ');
  expect(gate).toEqual(expect.arrayContaining(['packages', 'upgrade']));
  expect(PIECES.map(({ name }) => name)).toEqual(expect.arrayContaining(gate));
});

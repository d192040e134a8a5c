/**
 * The README's command in a fresh clone, with the real build and a real sshd. The laptop has no route to a registry, so npm
 * installs from a cache. For the same reason, the image `node:26` is made of this machine's files and the pinned Node.
 */
import { appendFileSync, existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { type RunOptions, type RunResult, run } from '../../support/command.ts';
import { baseImage } from '../../support/docker/base-image.ts';
import type { DebianRoot } from '../../support/docker/debian-root.ts';
import { ENGINES, startEngine } from '../../support/docker/docker-engine.ts';
import { commitTree } from '../../support/docker/packages.ts';
import { SSH, startDocker, useSshLogin } from '../../support/docker/ssh-release.ts';
import { becomes, passes } from '../../support/eventually.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { commandLine } from '../../support/manual/manual.ts';

const README = '../../README.md';
const TIMEOUT_MS = 1_200_000;
const HOSTS = ['host-a', 'host-b', 'host-c'];

const { directory, sshOptions, startServer } = useSshLogin(
  HOSTS.map((name, index) => `Host ${name}\nHostName 10.0.0.${11 + index}\nUser alice`).join('\n'),
);
const clone = join(directory, 'my clone');

/** Puts the pinned Node with npm, and a cache with all that a build downloads, into the directory $1. */
const DOWNLOAD = `
  export npm_config_cache=$1/cache
  for cpu in x64 arm64; do
    deploy/release/fetch-node.sh $cpu "$1/$cpu"
    npm ci --omit=dev --ignore-scripts --no-audit --no-fund --os=linux --cpu=$cpu --libc=glibc
  done
  deploy/prepare/fetch-npm.sh "$1/${process.arch}"
  npm ci --ignore-scripts --no-audit --no-fund`;

describe('deploy/install-over-ssh.sh in a fresh clone', { timeout: TIMEOUT_MS }, () => {
  let laptop: Host;
  let roots: readonly DebianRoot[];
  let options: RunOptions;
  let registry: string;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    laptop = await lab.host('laptop', { l2, address: '10.0.0.10/24' });
    const starting = HOSTS.map(async (name, index) => {
      const address = `10.0.0.${11 + index}/24`;
      return await startDocker(await startServer(await lab.host(name, { l2, address, gateway: '10.0.0.1' })));
    });
    roots = await Promise.all(starting);
  });

  /** Types the README's command, with the lab's options for ssh. */
  function install(PATH: string): Promise<RunResult> {
    const [script = '', ...words] = commandLine(README, '--init').replaceAll('you@', '').split(' ');
    return laptop.tryRun([script, ...sshOptions, ...words], { ...options, env: { ...options.env, PATH } });
  }

  test('builds with Node, and creates a cluster whose containers reach each other', async () => {
    const origin = join(directory, 'origin');
    await commitTree(origin);
    await run(['sh', '-ec', DOWNLOAD, 'sh', join(directory, 'npm')], { cwd: origin, timeoutMs: TIMEOUT_MS });
    registry = (await run(['npm', 'config', 'get', 'registry'])).trim();
    const env = { npm_config_cache: join(directory, 'npm/cache'), npm_config_offline: 'true' };
    options = { cwd: clone, env, timeoutMs: TIMEOUT_MS };

    await run(['git', 'clone', '--quiet', origin, clone]);
    const { code, stdout, stderr } = await install(`${SSH}/usr/bin:${process.env['PATH']}`);
    expect(code, stdout + stderr).toBe(0);
    expect(stderr).toContain('Building the release with Node');
    const [a, b] = roots as [DebianRoot, DebianRoot];
    await b.shell(commandLine(README, '--name db'));
    await a.shell(commandLine(README, '--name web'));
    await passes('the ping', () => a.shell(commandLine(README, 'ping -c1 db')));
    expect(await run(['git', 'status', '--porcelain'], { cwd: clone })).toBe('');
  });

  test("shows the compiler's error for a broken source, and contacts no host", async () => {
    writeFileSync(join(clone, 'src/broken.ts'), 'export const number: number = "text";\n');
    expect(await install(`${SSH}/usr/bin:${process.env['PATH']}`)).toMatchObject({
      code: 1,
      stdout: '',
      stderr: expect.stringMatching(/src\/broken\.ts.*Nothing was installed/s),
    });
    await run(['git', 'clean', '--force', 'src'], { cwd: clone });
  });

  test('without Node, builds in Docker, and Ctrl-C ends that container', async () => {
    const engine = await startEngine(laptop.netns, laptop.directory, [], ENGINES.at(-1));
    const image = join(directory, 'image.tar');
    await baseImage(image, ['findutils', 'grep', 'gzip', 'mawk', 'sed', 'tar']);
    symlinkSync('/usr/bin/mawk', join(directory, 'npm', process.arch, 'bin/awk'));
    await run(['tar', '--append', '--file', image, '-C', directory, 'npm/cache', `npm/${process.arch}`]);
    const variables = `PATH=/npm/${process.arch}/bin:/usr/bin:/bin npm_config_cache=/npm/cache npm_config_offline=true npm_config_registry=${registry}`;
    await engine.docker(['import', '--change', `ENV ${variables}`, image, 'node:26'], options);

    const bin = join(directory, 'without-node');
    mkdirSync(bin);
    const link = `for program in ${SSH}/usr/bin/ssh ${engine.client} /usr/bin/* /usr/sbin/ip; do ln -s $program . 2>/dev/null; done; rm -f node npm`;
    await run(['sh', '-c', link], { cwd: bin });
    options = { ...options, env: { DOCKER_HOST: engine.socket, PATH: bin } };
    appendFileSync(join(clone, 'docs/concepts.md'), 'A later edit.\n');
    const upgrade = ['deploy/install-over-ssh.sh', ...sshOptions, 'host-c'];

    const interrupted = laptop.start(upgrade, { ...options, ownSession: true });
    await interrupted.line(/Compiling/, TIMEOUT_MS);
    process.kill(-interrupted.pid, 'SIGINT');
    expect([await interrupted.exited, interrupted.stdout]).toEqual([1, '']);
    await becomes('the containers', () => engine.docker(['ps', '--all', '--quiet']), '');

    const { code, stdout, stderr } = await laptop.tryRun(upgrade, options);
    expect(code, stdout + stderr).toBe(0);
    expect(stderr).toContain('Building the release in Docker');
    const manual = roots[2]?.pathOf('/usr/local/lib/tsflannel/current/docs/concepts.md') ?? '';
    expect(readFileSync(manual, 'utf8')).toContain('A later edit.');
    expect(existsSync(join(clone, 'out/latest/SHA256SUMS'))).toBe(true);
    expect(await laptop.tryRun(upgrade, options)).toMatchObject({ code: 0, stderr: '' });
  });
});

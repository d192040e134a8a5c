/** Builds and installs with each supported version of Node and npm, as users do. */
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { type RunOptions, run } from '../../support/command.ts';
import { commitTree, installNode, installNpm, pack, pinnedNodes } from '../../support/docker/packages.ts';
import { becomes } from '../../support/eventually.ts';
import { Agent, type InitResult } from '../../support/lab/agent.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { brokenLinks } from '../../support/manual/links.ts';
import { repository } from '../../support/repository.ts';

const NPM_INSTALL = 'npm install --global --ignore-scripts --no-audit --no-fund --prefer-offline'.split(' ');
const directory = mkdtempSync(join(tmpdir(), 'tsflannel-npm-'));
afterAll(() => rmSync(directory, { recursive: true }));

const { version } = JSON.parse(readFileSync(join(repository, 'package.json'), 'utf8'));
let tarball: string;
beforeAll(async () => {
  tarball = await pack(join(directory, 'tree'));
});

describe('the npm tarball', () => {
  let host: Host;
  useLab(async (lab) => {
    host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  });

  test.each([...new Set([process.versions.node, ...pinnedNodes(process.arch)])])(
    'installs on Node %s and runs',
    async (node) => {
      const home = join(directory, `node-${node}`);
      const bin = await installNode(home, node);
      const prefix = join(home, 'prefix');
      const PATH = [bin, join(prefix, 'bin'), '/usr/sbin', '/usr/bin', '/sbin', '/bin'].join(':');
      const env = { PATH, npm_config_prefix: prefix, NO_COLOR: '1' };
      await run([...NPM_INSTALL, tarball], { env });
      expect((await run(['node', '--version'], { env })).trim()).toBe(`v${node}`);
      expect(await run(['tsflannel', 'version'], { env })).toBe(`${version}\n`);
      const config = join(home, 'network.json');
      writeFileSync(config, '{"Network": "10.7.0.0/16"}');
      const network = await run(['tsflannel', 'config', 'validate', config, '--json'], { env });
      expect(JSON.parse(network)).toMatchObject({ Network: '10.7.0.0/16', Backend: { Type: 'host-gw' } });
      expect(existsSync(join(prefix, 'share/man/man1/tsflannel-status.1'))).toBe(true);

      const agent = new Agent(host);
      const program = host.start(['tsflannel', 'init', '--iface', 'eth0', '--json'], {
        env: { ...agent.env, ...env },
      });
      await agent.ready<InitResult>(program);
      const status = (): Promise<string> =>
        host.run(['tsflannel', 'status', '--json'], { env: { ...agent.env, ...env } });
      await becomes('the status', async () => JSON.parse(await status()), { health: 'healthy', version });
      await host.run(['tsflannel', 'down', '--purge', '--yes'], { env: { ...agent.env, ...env } });
      expect(await host.ip('route show proto 139')).toBe('');
    },
  );
});

describe.each([
  { npm: 11, gitOptions: [] },
  { npm: 12, gitOptions: ['--allow-git=root'] },
])('npm $npm', ({ npm, gitOptions }) => {
  const home = join(directory, `npm-${npm}`);
  const clone = join(home, 'clone');
  let options: RunOptions;

  beforeAll(async () => {
    const [node = expect.unreachable()] = pinnedNodes('x64');
    const PATH = [await installNpm(home, npm), await installNode(home, node), '/usr/bin', '/bin'].join(':');
    options = { env: { PATH, GZIP_LEVEL: '1', DPKG_DEB_COMPRESSOR_TYPE: 'none' }, timeoutMs: 600_000 };
    await commitTree(clone);
  });

  /** Checks that the program runs, that its native packages load, the manual's links, and the locked versions. */
  async function expectInstalled(prefix: string): Promise<void> {
    expect(await run([join(prefix, 'bin/tsflannel'), 'version'], options)).toBe(`${version}\n`);
    const cwd = join(prefix, 'lib/node_modules/tsflannel');
    await run(['node', '-e', 'require("koffi"); require("level"); require("yaml")'], { ...options, cwd });
    expect(brokenLinks(cwd)).toEqual([]);
    const { packages } = JSON.parse(readFileSync(join(repository, 'package-lock.json'), 'utf8'));
    for (const [path, locked] of Object.entries<{ version: string; dev?: true; optional?: true }>(packages)) {
      if (locked.dev || locked.optional) continue;
      const installed = JSON.parse(readFileSync(join(cwd, path, 'package.json'), 'utf8'));
      expect(installed.version, path).toBe(locked.version);
    }
  }

  test('installs globally from a git URL', async () => {
    const prefix = join(home, 'from-git');
    await run(
      ['npm', 'install', '--global', '--prefix', prefix, ...gitOptions, `git+file://${clone}`],
      options,
    );
    await expectInstalled(prefix);
  });

  test("builds a release that belongs to the clone's owner, and installs its tarball", async () => {
    await run(['chown', '-R', '1234', clone]);
    const before = readdirSync(clone);
    await run([join(clone, 'deploy/release-in-container.sh')], options);
    expect(readdirSync(clone).sort()).toEqual([...before, 'out'].sort());
    await run(['sha256sum', '--check', 'SHA256SUMS'], { cwd: join(clone, 'out/latest') });
    const released = join(clone, `out/latest/tsflannel-${version}.tgz`);
    expect(statSync(released).uid).toBe(1234);

    const prefix = join(home, 'from-tarball');
    await run([...NPM_INSTALL, '--prefix', prefix, released], options);
    await expectInstalled(prefix);
  });
});

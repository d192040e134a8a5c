/** Builds the npm tarball, and installs it as users do. The long run builds it from scratch, and adds other versions of Node. */
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { Agent, type InitResult } from '../lab/agent.ts';
import { run } from '../lab/command.ts';
import type { Host } from '../lab/lab.ts';
import { useLab } from '../lab/use-lab.ts';
import { installNode, pack, packBuilt, pinnedNodes, repository } from '../support/packages.ts';

const NPM_INSTALL = 'npm install --global --ignore-scripts --no-audit --no-fund --prefer-offline'.split(' ');
const isLong = process.env['TSFLANNEL_TEST_LONG'] === '1';
const directory = mkdtempSync(join(tmpdir(), 'tsflannel-npm-'));
afterAll(() => rmSync(directory, { recursive: true }));

const { version } = JSON.parse(readFileSync(join(repository, 'package.json'), 'utf8'));
let tarball: string;
beforeAll(async () => {
  tarball = await (isLong ? pack : packBuilt)(join(directory, 'tree'));
});

describe('the npm tarball', () => {
  let host: Host;
  useLab(async (lab) => {
    host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  });

  test.each([process.versions.node, ...(isLong ? pinnedNodes(process.arch) : [])])(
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
      const status = await host.run(['tsflannel', 'status', '--json'], { env: { ...agent.env, ...env } });
      expect(JSON.parse(status)).toMatchObject({ health: 'healthy', version });
      await host.run(['tsflannel', 'down', '--purge', '--yes'], { env: { ...agent.env, ...env } });
      expect(await host.ip('route show proto 139')).toBe('');
    },
  );
});

/** What is read of a container's own files and of its /proc/net. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { CONTAINER_FILE_BYTES_MAX, readContainerFile } from '../../../src/linux/container-files.ts';
import { parseNetworkStack, readNetworkStack } from '../../../src/linux/container-routes.ts';

test('only a regular file of bounded size is read', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const at = (name: string): string => join(directory, name);
  writeFileSync(at('hosts'), '10.0.0.1 db\n');
  writeFileSync(at('large'), Buffer.alloc(CONTAINER_FILE_BYTES_MAX + 1));
  symlinkSync('hosts', at('link'));
  execFileSync('mkfifo', [at('pipe')]);
  expect(await readContainerFile(at('hosts'))).toBe('10.0.0.1 db\n');
  for (const name of ['large', 'link', 'pipe', 'missing', '.', 'nul\0'])
    expect(await readContainerFile(at(name)), name).toBeNull();
});

const dev = '    lo:   0 0 0 0 0 0 0 0 0 0\n  eth0: 866 11 0 0 0 0 0 0 126 3\n';
const DEFAULT_ROW = 'eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n';

test('the tables of /proc/net give devices, addresses and routes', () => {
  const route = `${DEFAULT_ROW}*\t0000060A\t00000000\t0201\t0\t0\t0\t0000FFFF\t0\t0\t0\n`;
  const trie = [
    '     |-- 172.17.0.0\n        /16 link UNICAST',
    '     |-- 172.17.0.2\n        /32 link UNICAST\n        /32 host LOCAL',
    '     |-- 172.17.255.255\n        /32 link BROADCAST',
  ].join('\n');
  expect(parseNetworkStack({ dev, route, trie })).toEqual({
    devices: [
      { name: 'lo', hasSent: false },
      { name: 'eth0', hasSent: true },
    ],
    addresses: ['172.17.0.2'],
    routes: [
      { dst: '0.0.0.0/0', device: 'eth0', gateway: '172.17.0.1' },
      { dst: '10.6.0.0/16', device: null, gateway: null },
    ],
  });
});

test('too many routes, and a process of another container, give nothing', () => {
  expect(parseNetworkStack({ dev, route: DEFAULT_ROW.repeat(5_000), trie: '' })).toBeNull();
  expect(readNetworkStack({ id: 'f'.repeat(64), pid: process.pid })).toBeNull();
  expect(readNetworkStack({ id: '/', pid: process.pid })?.addresses).toContain('127.0.0.1');
});

/** What is read of a container's own files and of its /proc/net. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import {
  CONTAINER_FILE_BYTES_MAX,
  parseOutdatedMounts,
  readContainerFile,
} from '../../../../src/linux/proc/container-files.ts';
import { parseNetworkStack, readNetworkStack } from '../../../../src/linux/proc/container-routes.ts';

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

test('a file has one read at a time, so that a dead file system holds one thread', async () => {
  const first = readContainerFile(import.meta.filename);
  expect(readContainerFile(import.meta.filename)).toBe(first);
  await first;
  expect(readContainerFile(import.meta.filename)).not.toBe(first);
});

test('a mounted file is outdated once the host has deleted it, unless another mount hides it', () => {
  const mountinfo = [
    '515 335 254:0 /srv/my\\040app/resolv.conf//deleted /etc/resolv.conf rw,relatime - ext4 /dev/vda rw',
    '516 335 254:0 /srv/old//deleted /etc/hosts rw,relatime - ext4 /dev/vda rw',
    '517 516 254:0 /srv/deleted /etc/hosts rw,relatime - ext4 /dev/vda rw',
  ];
  expect(parseOutdatedMounts(`${mountinfo.join('\n')}\n`)).toEqual(['/etc/resolv.conf']);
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
  expect(parseNetworkStack({ dev, route, trie, route6: '', netstat: '' })).toEqual({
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

test('the IPv6 table gives addresses, and routes in the order of their metrics', () => {
  const any = '0'.repeat(32);
  const inSubnet = (last: number): string => `fd05${'0'.repeat(27)}${last}`;
  const route6 = [
    `${any} 00 ${any} 00 ${any} ffffffff 00000001 00000000 00200200       lo`,
    `${inSubnet(0)} 40 ${any} 00 ${any} 00000100 00000002 00000000 00000001     eth0`,
    `${any} 00 ${any} 00 ${inSubnet(1)} 00000400 00000001 00000000 00000003     eth0`,
    `${inSubnet(2)} 80 ${any} 00 ${any} 00000000 00000002 00000000 80200001     eth0`,
  ].join('\n');
  expect(parseNetworkStack({ dev, route: '', trie: '', route6, netstat: '' })).toMatchObject({
    addresses: ['fd05::2'],
    routes: [
      { dst: 'fd05::/64', device: 'eth0', gateway: null },
      { dst: '::/0', device: 'eth0', gateway: 'fd05::1' },
      { dst: '::/0', device: null, gateway: null },
    ],
  });
});

test('policy routing and the drops of rp_filter are noticed', () => {
  const trie = 'Id 200:\n  |-- 0.0.0.0\n     /0 universe UNICAST\nMain:\n';
  const netstat =
    'TcpExt: TCPAbortFailed IPReversePathFilter TCPTimeWaitOverflow\nTcpExt: 1 7 2\nIpExt: InNoRoutes\nIpExt: 3\n';
  expect(parseNetworkStack({ dev, route: '', trie, route6: '', netstat })).toMatchObject({
    hasOtherTables: true,
    reversePathDrops: 7,
  });
});

test('too many routes, and a process of another container, give nothing', () => {
  expect(
    parseNetworkStack({ dev, route: DEFAULT_ROW.repeat(5_000), trie: '', route6: '', netstat: '' }),
  ).toBeNull();
  expect(readNetworkStack({ id: 'f'.repeat(64), pid: process.pid })).toBeNull();
  expect(readNetworkStack({ id: '/', pid: process.pid })?.addresses).toContain('127.0.0.1');
});

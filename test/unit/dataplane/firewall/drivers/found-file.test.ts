import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { readFound, writeFound } from '../../../../../src/dataplane/firewall/drivers/found-file.ts';
import { temporaryDirectory } from '../../../../support/temporary-directory.ts';

const BOOT_ID = 'b001';
const FORWARDING = { 'net/ipv4/ip_forward': '0' };
const LOOSENED = { 'net/ipv4/conf/eth0/rp_filter': '1' };
const UNKNOWN = { 'net/ipv4/tcp_rmem': '4096 131072 6291456', 'kernel/sysrq': '0', '../../etc/passwd': '0' };
const LATER = {
  formatVersion: 1,
  bootId: BOOT_ID,
  sysctls: { ...FORWARDING, ...UNKNOWN },
  filters: {},
  later: [1],
};

function fileOfLaterRelease(): string {
  const path = join(temporaryDirectory(), 'found.json');
  writeFileSync(path, JSON.stringify(LATER));
  return path;
}

test('unknown sysctls are not among those to restore', async () => {
  expect(await readFound(fileOfLaterRelease(), BOOT_ID)).toEqual({ sysctls: FORWARDING, filters: {} });
});

test('a rewrite replaces the known sysctls, and keeps unknown sysctls and fields', async () => {
  const path = fileOfLaterRelease();
  await writeFound(path, BOOT_ID, { sysctls: LOOSENED, filters: {} });
  expect(JSON.parse(readFileSync(path, 'utf8'))).toEqual({ ...LATER, sysctls: { ...LOOSENED, ...UNKNOWN } });
});

test('a rewrite keeps nothing from before the last boot', async () => {
  const path = fileOfLaterRelease();
  const found = { sysctls: LOOSENED, filters: {} };
  await writeFound(path, 'b002', found);
  expect(JSON.parse(readFileSync(path, 'utf8'))).toEqual({ formatVersion: 1, bootId: 'b002', ...found });
});

/** Withdrawing and removing the CNI configuration that the agent keeps. */
import { existsSync } from 'node:fs';
import { expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { defaultNetwork } from '../../../../src/runtime/cni/config.ts';
import {
  hasKeptFile,
  isKeptFileInPlace,
  markNetworkReady,
  removeKeptFile,
  withdrawKeptFile,
  writeKeptFile,
} from '../../../../src/runtime/cni/kept-file.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const SETTINGS = { path: '/etc/cni/net.d/10-tsflannel.conflist', runDir: '/run/tsflannel' };

async function readyHost() {
  const root = temporaryDirectory();
  const requiredFile = await markNetworkReady(root, SETTINGS);
  const lease = { subnets: [toCidr('10.5.1.0/24')], mtu: 1420, ipMasq: false, requiredFile };
  await writeKeptFile(root, SETTINGS, lease, defaultNetwork());
  return { root, requiredFile };
}

test('withdrawal removes the subnets, and the file that copies of the configuration require', async () => {
  const { root, requiredFile } = await readyHost();
  await withdrawKeptFile(root, SETTINGS);
  expect(await hasKeptFile(root, SETTINGS)).toBe(true);
  expect(isKeptFileInPlace(root, SETTINGS)).toBe(false);
  expect(existsSync(requiredFile)).toBe(false);
});

test("another agent's configuration is neither withdrawn nor removed", async () => {
  const { root, requiredFile } = await readyHost();
  const other = { ...SETTINGS, runDir: '/run/other' };
  await withdrawKeptFile(root, other);
  expect(await removeKeptFile(root, other)).toEqual([]);
  expect(isKeptFileInPlace(root, SETTINGS)).toBe(true);
  expect(existsSync(requiredFile)).toBe(true);
});

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { readCniBridges } from '../../../../src/runtime/startup/cni-bridges.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

test.each([
  ['pods.conflist', ['pods'], { plugins: [{ type: 'bridge', bridge: 'pods' }] }],
  ['flannel.conf', ['cni0'], { type: 'flannel' }],
  ['flannel.conf.old', [], { type: 'flannel' }],
  ['loopback.conf', [], { type: 'loopback' }],
])('the CNI configuration %s uses the bridges %j', async (name, bridges, config) => {
  const root = temporaryDirectory();
  const directory = join(root, 'etc/cni/net.d');
  mkdirSync(directory, { recursive: true });
  writeFileSync(join(directory, name), JSON.stringify(config));
  expect(await readCniBridges(new HostFiles(root))).toEqual(bridges);
});

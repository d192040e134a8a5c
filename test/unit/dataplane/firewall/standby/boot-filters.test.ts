import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import {
  BootFilters,
  updateBootFilters,
} from '../../../../../src/dataplane/firewall/standby/boot-filters.ts';
import type { Table } from '../../../../../src/linux/firewall/nft/nft-description.ts';
import { PODMAN } from '../../../../../src/runtime/podman.ts';
import { FileTree } from '../../../../support/file-tree.ts';

const UNIT = { 'usr/lib/systemd/system/docker.service': '[Service]\n' };

test('an update rewrites outdated drop-ins for the same bridges, and leaves current ones alone', async () => {
  const { root } = new FileTree(UNIT);
  const [docker, podman] = [new BootFilters(root), new BootFilters(root, PODMAN)];
  await docker.sync('ingress', ['tsfl0', 'a\\b', 'c*', "d'$$%"]);
  await podman.sync('bridge', { vxlan: { port: 8472, vni: 1 } });
  for (const path of [docker.path('ingress'), podman.path('bridge')]) {
    const current = readFileSync(path, 'utf8');
    writeFileSync(path, current.replaceAll('chain ', 'chain former-'));
    await updateBootFilters(root);
    expect(readFileSync(path, 'utf8')).toBe(current);
    const { ino } = statSync(path);
    await updateBootFilters(root);
    expect(statSync(path).ino).toBe(ino);
  }
});

test('an update installs no drop-in on a host that has none', async () => {
  const { root } = new FileTree(UNIT);
  await updateBootFilters(root);
  expect(existsSync(join(root, 'etc'))).toBe(false);
});

test("the projects' drop-in is not replaced by one that is too large to load", async () => {
  const filters = new BootFilters(new FileTree(UNIT).root);
  const withRules = (length: number): readonly Table[] => [
    { family: 'ip', sets: [], chains: [{ name: 'tsf-confined', rules: Array(length).fill('counter') }] },
  ];
  await filters.sync('egress', withRules(1));
  const before = await filters.read('egress');
  await expect(filters.sync('egress', withRules(10_000))).rejects.toThrow('exceed the 128 KiB');
  expect(await filters.read('egress')).toBe(before);
});

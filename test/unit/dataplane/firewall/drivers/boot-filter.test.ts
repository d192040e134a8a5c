import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import {
  BootFilter,
  NetworksBootFilter,
  updateBootFilters,
} from '../../../../../src/dataplane/firewall/drivers/boot-filter.ts';
import { PODMAN } from '../../../../../src/runtime/podman.ts';
import { FileTree } from '../../../../support/file-tree.ts';

const UNIT = { 'usr/lib/systemd/system/docker.service': '[Service]\n' };

test('an update rewrites outdated drop-ins for the same bridges, and leaves current ones alone', async () => {
  const { root } = new FileTree(UNIT);
  const [ingress, networks] = [new BootFilter(root), new NetworksBootFilter(root, PODMAN)];
  await ingress.write(['tsfl0', 'a\\b', 'c*', "d'$$%"]);
  await networks.write({ port: 8472, vni: 1 });
  for (const { path } of [ingress, networks]) {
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
  expect([new BootFilter(root).exists(), new NetworksBootFilter(root).exists()]).toEqual([false, false]);
});

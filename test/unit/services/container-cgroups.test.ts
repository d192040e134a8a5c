/** Plain directories stand in for cgroups: both are known by their inode numbers. */
import { mkdirSync, mkdtempSync, renameSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { ContainerCgroups } from '../../../src/services/dns/senders/container-cgroups.ts';

const [A, B] = ['a'.repeat(64), 'b'.repeat(64)];
let mount: string;

beforeEach(() => {
  mount = mkdtempSync(join(tmpdir(), 'tsflannel-cgroups-'));
});
afterEach(() => rmSync(mount, { recursive: true }));

/** Creates a cgroup and returns its lineage, which starts with the mount as it does in a cgroup namespace. */
function create(path: string): readonly bigint[] {
  mkdirSync(join(mount, path), { recursive: true });
  const names = ['', ...path.split('/')];
  return names.map((_, depth) => statSync(join(mount, ...names.slice(0, depth + 1)), { bigint: true }).ino);
}

test.each([
  ['the cgroupfs driver', `docker/${A}`, A],
  ['the systemd driver', `system.slice/docker-${A}.scope`, A],
  ['--cgroup-parent', `shop.slice/shop-db.slice/docker-${A}.scope`, A],
  ['systemd in a container', `docker/${A}/system.slice/nginx.service`, A],
  ['Docker in Docker', `system.slice/docker-${A}.scope/docker/${B}`, A],
  ['a service of the host', 'system.slice/docker.service', null],
  ['another runtime', `machine.slice/libpod-${A}.scope`, null],
  ['a name that only contains an id', `docker/${A}0`, null],
])('cgroup lookup finds the right container, or none, for %s', (_, path, container) => {
  expect(new ContainerCgroups(mount).containerOf(create(path))).toBe(container);
});

test('cgroup lookup finds no container outside the mounted part of the hierarchy', () => {
  expect(new ContainerCgroups(mount).containerOf(create(`docker/${A}`).slice(1))).toBeNull();
});

test('cgroup lookup finds a container that is newer than the cache, and a restarted one', () => {
  const cgroups = new ContainerCgroups(mount);
  expect(cgroups.containerOf(create(`docker/${A}`))).toBe(A);
  expect(cgroups.containerOf(create(`docker/${B}`))).toBe(B);
  // A removal would let this file system reuse the inode number, which cgroupfs never does.
  renameSync(join(mount, 'docker', A), join(mount, 'removed'));
  expect(cgroups.containerOf(create(`docker/${A}`))).toBe(A);
});

test('a removed cgroup is searched for only once', () => {
  let clockReads = 0;
  const cgroups = new ContainerCgroups(mount, () => ++clockReads);
  const removed = [...create('docker'), 2n ** 60n];
  expect(cgroups.containerOf(removed)).toBeNull();
  const before = clockReads;
  expect([cgroups.containerOf(removed), clockReads]).toEqual([null, before]);
});

test('a flood of unknown cgroups pauses lookups for the rest of the second, but cached ones still resolve', () => {
  let nowMs = 0;
  const cgroups = new ContainerCgroups(mount, () => (nowMs += 10));
  const known = create(`docker/${A}`);
  cgroups.containerOf(known);
  for (let id = 0n; id < 20n; id++) cgroups.containerOf([...create('docker'), 2n ** 60n + id]);
  const fresh = create(`docker/${B}`);
  expect([cgroups.containerOf(known), cgroups.containerOf(fresh)]).toEqual([A, null]);
  nowMs = 1000;
  expect(cgroups.containerOf(fresh)).toBe(B);
});

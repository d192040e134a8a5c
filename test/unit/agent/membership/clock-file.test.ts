import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { toTerm } from '../../../../raft/core/types.ts';
import { loadClock, saveClock } from '../../../../src/agent/membership/clock-file.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { encodeSnapshotFile } from '../../../../src/cluster/state/snapshot-file.ts';
import { NO_READING } from '../../../../src/cluster/time/downtime.ts';
import { cluster, DAY_MS, HOUR_MS, node } from '../../../support/samples/cluster-state.ts';

let dataDir: string;

beforeEach(() => {
  dataDir = mkdtempSync(join(tmpdir(), 'tsflannel-clock-'));
  vi.useFakeTimers({ toFake: ['Date'] });
});
afterEach(() => {
  vi.useRealTimers();
  rmSync(dataDir, { recursive: true });
});

it("cluster time resumes from the kernel's uptime, ignoring the wall clock, within the same cluster only", async () => {
  await saveClock(dataDir, 'c1', () => toClusterTime(HOUR_MS));
  vi.setSystemTime(Date.now() + DAY_MS);
  await vi.waitUntil(async () => (await loadClock(dataDir, 'c1')).time > HOUR_MS, 10_000);
  const { time, basis } = await loadClock(dataDir, 'c1');
  expect([basis, Math.floor(time / HOUR_MS)]).toEqual(['measured', 1]);
  expect(await loadClock(dataDir, 'c2')).toEqual(NO_READING);
});

it('estimates the time from the newest backup if clock.json is missing or damaged', async () => {
  const { state } = cluster(1);
  const backup = (index: number): string =>
    join(dataDir, 'backups', `epoch-1-index-00000000000${index}.snapshot`);
  mkdirSync(join(dataDir, 'backups'));
  writeFileSync(backup(1), 'damaged');
  expect(await loadClock(dataDir, 'c1')).toEqual(NO_READING);
  const header = {
    savedBy: node(1),
    savedAt: new Date().toISOString(),
    staleMs: 0,
    term: toTerm(1),
    voters: [],
  };
  writeFileSync(backup(2), encodeSnapshotFile({ ...header, state }));
  writeFileSync(join(dataDir, 'clock.json'), '{"format":');
  vi.setSystemTime(Date.now() + HOUR_MS);
  expect(await loadClock(dataDir, 'c1')).toEqual({ time: HOUR_MS, basis: 'estimated' });
  expect(await loadClock(dataDir, 'c2')).toEqual(NO_READING);
});

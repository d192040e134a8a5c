/** What `doctor` reads from a data directory, in each state that the directory can be in. */

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, expect, test } from 'vitest';
import { createIdentity, saveIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { writeLeaseCache } from '../../../../src/cluster/state/leases/lease-cache.ts';
import {
  readDisk,
  readMembership,
  readSnapshot,
  readSubnetFileRecord,
} from '../../../../src/diagnose/doctor/read-disk.ts';
import { leases, OWN } from '../../../support/samples/doctor.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

let dataDir: string;
beforeEach(() => {
  dataDir = temporaryDirectory();
});

const state = async (): Promise<string> => (await readMembership(dataDir)).record.state;

test('doctor distinguishes a missing, unfinished or corrupt membership, and one without an identity', async () => {
  expect(await state()).toBe('none');
  const unfinished = { format: 1, state: 'unfinished', command: 'join', clusterId: 'c', requestId: 'r' };
  writeFileSync(join(dataDir, 'cluster.json'), JSON.stringify(unfinished));
  expect((await readMembership(dataDir)).record).toEqual({ state: 'unfinished', command: 'join' });
  writeFileSync(join(dataDir, 'cluster.json'), 'half of');
  expect((await readMembership(dataDir)).record).toMatchObject({
    state: 'unreadable',
    reason: expect.stringMatching(/^Cannot read the cluster membership file .*\.$/),
  });
  await saveIdentity(dataDir, createIdentity());
  rmSync(join(dataDir, 'cluster.json'));
  expect((await readMembership(dataDir)).record).toMatchObject({
    state: 'none',
    nodeId: expect.stringMatching(/^[0-9a-f]{32}$/),
  });
});

test('doctor reads the state of the data directory, or reports that it is missing', async () => {
  expect(await readDisk(dataDir)).toMatchObject({ value: { mode: 0o700, readOnly: false } });
  const { value } = (await readDisk(dataDir)) as { value: { freeBytes: number; sizeBytes: number } };
  expect(value.freeBytes).toBeLessThanOrEqual(value.sizeBytes);
  expect(await readDisk(join(dataDir, 'nowhere'))).toEqual({
    unknown: expect.stringContaining('there is no'),
  });
});

test("doctor reads this host's leases, but not those of a host that the directory was copied from", async () => {
  const cache = { clusterId: 'c'.repeat(32), epoch: 1, nodeId: OWN, snapshot: leases };
  await writeLeaseCache(join(dataDir, 'dataplane.json'), cache);
  const member = {
    state: 'member',
    clusterId: 'c',
    epoch: 1,
    certifiedFrom: '',
    certifiedUntil: '',
  } as const;
  expect(await readSnapshot(dataDir, { ...member, nodeId: OWN })).toEqual(leases);
  const other = leases.peers[0]?.nodeId ?? OWN;
  expect(await readSnapshot(dataDir, { ...member, nodeId: other })).toBe(null);
  writeFileSync(join(dataDir, 'dataplane.json'), '{}');
  expect(await readSnapshot(dataDir, { ...member, nodeId: OWN })).toBe(null);
});

test('doctor reads only the FLANNEL_ variables of subnet.env, up to a length limit', async () => {
  const path = join(dataDir, 'subnet.env');
  writeFileSync(path, `FLANNEL_MTU=1500\nPASSWORD=x\nFLANNEL_SUBNET=${'1'.repeat(1_000)}\n`);
  expect(await readSubnetFileRecord(path, dataDir, null)).toEqual({
    path,
    exists: true,
    variables: { FLANNEL_MTU: '1500', FLANNEL_SUBNET: '1'.repeat(256) },
  });
});

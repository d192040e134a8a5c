import { stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  LEASE_CACHE_FORMAT,
  type LeaseCache,
  readLeaseCache,
  writeLeaseCache,
} from '../../../../../src/cluster/state/leases/lease-cache.ts';
import { view } from '../../../../../src/cluster/state/state.ts';
import { encodeFile } from '../../../../../src/lib/files/state-file.ts';
import { decodeFile } from '../../../../support/decode-file.ts';
import { acquireCommand, cluster, node } from '../../../../support/samples/cluster-state.ts';
import { temporaryDirectory } from '../../../../support/temporary-directory.ts';

function sample(): LeaseCache {
  const replica = cluster(3);
  for (const n of [1, 2, 3]) replica.expect('acquired', acquireCommand(n));
  return { clusterId: 'c1', epoch: 1, nodeId: node(2), snapshot: view(replica.state, node(2)) };
}

const bytes = Buffer.from(encodeFile(LEASE_CACHE_FORMAT, sample()));

it('the lease cache reads back what was written', () => {
  expect(decodeFile(LEASE_CACHE_FORMAT, bytes)).toEqual(sample());
  const none = cluster(1);
  const early = { ...sample(), snapshot: view(none.state, node(1)) };
  expect(decodeFile(LEASE_CACHE_FORMAT, Buffer.from(encodeFile(LEASE_CACHE_FORMAT, early)))).toEqual(early);
});

it('the lease cache stores draining subnets under a separate format version', () => {
  const { snapshot, ...rest } = sample();
  if (snapshot.own === null) throw new Error('no lease');
  const moving = {
    ...rest,
    snapshot: { ...snapshot, draining: [{ ...snapshot.own, state: 'draining' as const }] },
  };
  const text = encodeFile(LEASE_CACHE_FORMAT, moving);
  expect(text).toContain('"formatVersion":3');
  expect(encodeFile(LEASE_CACHE_FORMAT, sample())).toContain('"formatVersion":1');
  expect(decodeFile(LEASE_CACHE_FORMAT, Buffer.from(text))).toEqual(moving);
});

describe('the lease cache is ignored', () => {
  it('if any one byte is changed', async () => {
    await fc.assert(
      fc.property(fc.nat({ max: bytes.length - 2 }), fc.integer({ min: 1, max: 255 }), (at, flip) => {
        const damaged = Buffer.from(bytes);
        damaged[at] = (damaged[at] ?? 0) ^ flip;
        expect(decodeFile(LEASE_CACHE_FORMAT, damaged)).toBeUndefined();
      }),
      { numRuns: 1_000 },
    );
  });
  it('if it is truncated at any point', () => {
    for (let length = 0; length < bytes.length - 1; length += 7)
      expect(decodeFile(LEASE_CACHE_FORMAT, bytes.subarray(0, length))).toBeUndefined();
  });
  it('if it was edited without updating the checksum', () => {
    expect(
      decodeFile(LEASE_CACHE_FORMAT, Buffer.from(bytes.toString().replaceAll('10.5.2.0', '10.5.9.0'))),
    ).toBeUndefined();
  });
  it('if it has any other invalid content', async () => {
    await fc.assert(
      fc.property(
        fc.uint8Array(),
        (other) => void expect(decodeFile(LEASE_CACHE_FORMAT, other)).toBeUndefined(),
      ),
    );
    const deep = `{"body":${'['.repeat(100_000)}${']'.repeat(100_000)},"sha256":"${'0'.repeat(64)}"}`;
    expect(decodeFile(LEASE_CACHE_FORMAT, Buffer.from(deep))).toBeUndefined();
  });
});

it('the lease cache file is readable only by its owner', async () => {
  const path = join(temporaryDirectory(), 'dataplane.json');
  expect(await readLeaseCache(path)).toBeUndefined();
  await writeLeaseCache(path, sample());
  expect(await readLeaseCache(path)).toEqual(sample());
  expect((await stat(path)).mode & 0o777).toBe(0o600);
  await writeFile(path, '');
  expect(await readLeaseCache(path)).toBeUndefined();
});

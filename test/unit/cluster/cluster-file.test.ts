/** cluster.json and the files of an epoch: they are read back as written, private, and refused when damaged. */
import { mkdir, readdir, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import fc from 'fast-check';
import { beforeEach, describe, expect, it } from 'vitest';
import {
  changeMembership,
  loadCaKey,
  loadClusterFile,
  ofEpoch,
  parseClusterFile,
  removeOtherEpochs,
  saveCaKey,
  saveClusterFile,
} from '../../../src/cluster/cluster-file.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';
import { knownVoter, membershipOf } from './fixtures.ts';

const membership = membershipOf(3, { known: [knownVoter(1)] });

let directory = '';
beforeEach(() => {
  directory = temporaryDirectory();
});

describe('cluster.json', () => {
  it('is null on a host that was never told to be in a cluster', async () => {
    expect(await loadClusterFile(directory)).toBeNull();
    expect(await loadCaKey(directory, 1)).toBeNull();
  });

  it('is changed by one part of an agent after the other, and not made anew', async () => {
    const known = [knownVoter(9)];
    await changeMembership(directory, (stored) => ({ ...stored, known }));
    expect(await loadClusterFile(directory), 'of a host that has left').toBeNull();
    await saveClusterFile(directory, { ...membership, announced: false });
    await Promise.all([
      changeMembership(directory, (stored) => ({ ...stored, known })),
      changeMembership(directory, (stored) => ({ ...stored, announced: true })),
    ]);
    expect(await loadClusterFile(directory)).toEqual({ ...membership, known });
  });

  it('is read back as it was written, and nobody else may read it', async () => {
    await saveClusterFile(directory, membership);
    expect(await loadClusterFile(directory)).toEqual(membership);
    expect((await stat(join(directory, 'cluster.json'))).mode & 0o777).toBe(0o600);
    const unfinished = { state: 'unfinished', command: 'join', clusterId: '', requestId: 'r' } as const;
    await saveClusterFile(directory, unfinished);
    expect(await loadClusterFile(directory)).toEqual(unfinished);
  });

  it('deletes the CA key of a host that does not vote any more', async () => {
    await saveCaKey(directory, 1, 'key');
    expect(await loadCaKey(directory, 1)).toBe('key');
    expect((await stat(join(directory, 'ca.key'))).mode & 0o777).toBe(0o600);
    await saveCaKey(directory, 1, null);
    expect(await readdir(directory)).toEqual([]);
  });

  it('says what to do when it is damaged', async () => {
    await writeFile(join(directory, 'cluster.json'), '{"format":1,"state":"mem');
    await expect(loadClusterFile(directory)).rejects.toThrow(/cannot be read/);
  });

  it('is undefined for every value that was not written by us', () => {
    fc.assert(
      fc.property(fc.json(), (text) => {
        expect(parseClusterFile(text)).toBeUndefined();
      }),
    );
    const { known: _, ...withoutKnown } = membership;
    expect(parseClusterFile(JSON.stringify({ format: 1, ...withoutKnown }))).toBeUndefined();
    expect(parseClusterFile(JSON.stringify({ format: 1, ...membership, replicaId: -1 }))).toBeUndefined();
    expect(parseClusterFile(JSON.stringify({ format: 2, ...membership }))).toBeUndefined();
  });
});

describe('the files of an epoch', () => {
  const OWN = ['agent.json', 'cluster.json', 'identity.json', 'lock', 'carton', 'rafters'];
  const FIRST = ['ca.key', 'raft', 'raft.replica'];
  const SECOND = ['ca-2.key', 'raft-2', 'raft-2.replica'];

  beforeEach(async () => {
    for (const name of [...OWN, ...FIRST, ...SECOND]) {
      if (/^raft(-2)?$/.test(name)) await mkdir(join(directory, name, 'deep'), { recursive: true });
      else await writeFile(join(directory, name), '');
    }
  });

  it('the first epoch has the plain names', () => {
    expect([ofEpoch('raft', 1), ofEpoch('ca', 1), ofEpoch('raft', 12)]).toEqual(['raft', 'ca', 'raft-12']);
  });

  it.each([
    [1, FIRST],
    [2, SECOND],
    [3, []],
    [null, []],
  ])('keeping epoch %s removes the files of the others and nothing else', async (kept, names) => {
    await removeOtherEpochs(directory, kept);
    expect((await readdir(directory)).sort()).toEqual([...OWN, ...names].sort());
  });

  it('a directory that is not there has nothing to remove', async () => {
    await removeOtherEpochs(join(directory, 'missing'), null);
    expect((await readdir(directory)).length).toBe(OWN.length + FIRST.length + SECOND.length);
  });
});

/** cluster.json and the files of an epoch: they are read back as written, private, and refused when damaged. */
import { mkdir, readdir, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import * as fc from 'fast-check';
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
  it('is null on a host that never ran init or join', async () => {
    expect(await loadClusterFile(directory)).toBeNull();
    expect(await loadCaKey(directory, 1)).toBeNull();
  });

  it('serializes concurrent updates, and is not recreated after the host has left', async () => {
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

  it('reads back as written, and is readable only by its owner', async () => {
    await saveClusterFile(directory, membership);
    expect(await loadClusterFile(directory)).toEqual(membership);
    expect((await stat(join(directory, 'cluster.json'))).mode & 0o777).toBe(0o600);
    const unfinished = { state: 'unfinished', command: 'join', clusterId: '', requestId: 'r' } as const;
    await saveClusterFile(directory, unfinished);
    expect(await loadClusterFile(directory)).toEqual(unfinished);
  });

  it('loses the CA key when the host stops being a voter', async () => {
    await saveCaKey(directory, 1, 'key');
    expect(await loadCaKey(directory, 1)).toBe('key');
    expect((await stat(join(directory, 'ca.key'))).mode & 0o777).toBe(0o600);
    await saveCaKey(directory, 1, null);
    expect(await readdir(directory)).toEqual([]);
  });

  it('gives an error with advice when it is corrupt', async () => {
    await writeFile(join(directory, 'cluster.json'), '{"format":1,"state":"mem');
    await expect(loadClusterFile(directory)).rejects.toThrow(/Cannot read/);
  });

  it('decodes to undefined for any value that tsflannel did not write', async () => {
    await fc.assert(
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

  it('have no epoch suffix in the first epoch', () => {
    expect([ofEpoch('raft', 1), ofEpoch('ca', 1), ofEpoch('raft', 12)]).toEqual(['raft', 'ca', 'raft-12']);
  });

  it.each([
    [1, FIRST],
    [2, SECOND],
    [3, []],
    [null, []],
  ])('are removed for all epochs but %s, and other files are kept', async (kept, names) => {
    await removeOtherEpochs(directory, kept);
    expect((await readdir(directory)).sort()).toEqual([...OWN, ...names].sort());
  });

  it('need no cleanup if the directory does not exist', async () => {
    await removeOtherEpochs(join(directory, 'missing'), null);
    expect((await readdir(directory)).length).toBe(OWN.length + FIRST.length + SECOND.length);
  });
});

import * as fc from 'fast-check';
import { describe, expect, it, test } from 'vitest';
import { type Configuration, toReplicaId } from '../../../../../raft/core/types.ts';
import { makeCa, succeedCa } from '../../../../../src/cluster/certificates/certificate-authority.ts';
import { caDuty, caRecord } from '../../../../../src/cluster/state/members/ca.ts';
import { decodeState, encodeState } from '../../../../../src/cluster/state/state.ts';
import { DecodeError } from '../../../../../src/lib/text/strict-json.ts';
import { cluster } from '../../../../support/samples/cluster-state.ts';

const first = makeCa('c'.repeat(32), 1);
const second = succeedCa(first.caCert, [first.caKey], 0);

const ids = (...numbers: readonly number[]): Configuration['voters'] => numbers.map(toReplicaId);

function configuration(voters: readonly number[], outgoing: readonly number[] = []): Configuration {
  return { voters: ids(...voters), outgoing: ids(...outgoing), learners: [] };
}

describe('the CA', () => {
  const ca = { certificates: first.caCert, holders: ids(1, 2, 3) };

  it.each([
    ['is kept while all holders of its key are voters', [1, 2, 3], [], 'keep'],
    ["is kept until a voter's removal is complete", [1, 2], [1, 2, 3], 'keep'],
    ['key is shared with a new voter', [1, 2, 3, 4, 5], [], 'share'],
    ['is rotated after a voter has left', [1, 2], [], 'replace'],
    ['is rotated, not shared, when a new voter replaces an old one', [1, 2, 4], [], 'replace'],
  ] as const)('%s', (_, voters, outgoing, duty) => {
    expect(caDuty(ca, configuration(voters, outgoing))).toBe(duty);
  });

  it('key ends up on exactly the voters after any sequence of changes', async () => {
    const changes = fc.array(fc.uniqueArray(fc.integer({ min: 1, max: 9 }), { minLength: 1 }));
    await fc.assert(
      fc.property(changes, (configurations) => {
        let holders = ids(1);
        let generation = 0;
        /** For each generation of the CA, the members that were ever given its key. */
        const given = new Map([[0, new Set(holders)]]);
        for (const voters of configurations) {
          const now = configuration(voters);
          const duty = caDuty({ certificates: first.caCert, holders }, now);
          if (duty === 'replace') generation += 1;
          if (duty !== 'keep') holders = now.voters;
          given.set(generation, new Set([...(given.get(generation) ?? []), ...holders]));
          expect(caDuty({ certificates: first.caCert, holders }, now)).toBe('keep');
          expect([...(given.get(generation) ?? [])].sort()).toEqual([...now.voters].sort());
        }
      }),
    );
  });
});

test('the CA record accepts only certificates, limited in number and size', () => {
  const of = (certificates: string): unknown => caRecord({ certificates, holders: [1] });
  expect(of(second.caCert)).toEqual({ certificates: second.caCert, holders: [1] });
  for (const bad of ['', 'ca', `${first.caCert}x`, `x${first.caCert}`, first.caCert.repeat(9)])
    expect(() => of(bad)).toThrow(DecodeError);
});

test('the cluster state has a CA from bootstrap, and switches when a new CA entry is applied', () => {
  const replica = cluster(1, { caCertificates: first.caCert });
  expect(replica.state.ca).toEqual({ certificates: first.caCert, holders: [1] });
  const next = { certificates: second.caCert, holders: ids(1) };
  replica.expect('ca-set', { kind: 'set-ca', ...next });
  expect(replica.state.ca).toEqual(next);
  expect(decodeState(encodeState(replica.state))).toEqual(replica.state);
});

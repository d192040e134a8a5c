/** Who may vouch for a leader whose CA a long absent host cannot verify. */
import { X509Certificate } from 'node:crypto';
import { describe, expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { chainOf, hasOutrun } from '../../../../src/cluster/certificates/ca-chain.ts';
import {
  type Authority,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { Credentials } from '../../../../src/cluster/certificates/credentials.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { hasCaKeyAt } from '../../../../src/cluster/rpc/probe.ts';
import { CaProofs, type ProvingReplica } from '../../../../src/cluster/trust/ca-proofs.ts';
import { cluster } from '../../../support/samples/cluster-state.ts';
import { certificateOf, clusterId, membershipOf } from '../fixtures.ts';

vi.mock('../../../../src/cluster/rpc/probe.ts');

/** The CA after each number of replacements, a second apart. */
const cas: Authority[] = [makeCa(clusterId, 1)];
for (let count = 1; count <= 20; count++) {
  const { caCert, caKey } = caAfter(count - 1);
  cas.push(succeedCa(caCert, [caKey], Date.now() + 1_000 * count));
}

function caAfter(replacements: number): Authority {
  return cas[replacements] ?? expect.unreachable();
}

describe('a chain has outrun another', () => {
  test.for([
    { later: 8, earlier: 0, expected: false },
    { later: 9, earlier: 0, expected: true },
    { later: 0, earlier: 9, expected: false },
    { later: 18, earlier: 10, expected: false },
    { later: 19, earlier: 10, expected: true },
    { later: 10, earlier: 19, expected: false },
  ])('after $later replacements against $earlier: $expected', ({ later, earlier, expected }) => {
    expect(hasOutrun(chainOf(caAfter(later).caCert), chainOf(caAfter(earlier).caCert))).toBe(expected);
  });
});

describe('a host that knows the voter 1, the learners 2 and 3, and the second CA', () => {
  const [voter, learner, newcomer] = [toReplicaId(1), toReplicaId(2), toReplicaId(9)];
  const usual = { voucher: voter, presented: caAfter(12), leader: newcomer, leaderKey: caAfter(12) };

  function absentHost(): ProvingReplica {
    const { state } = cluster(3);
    return {
      raft: {
        configuration: { voters: [voter], outgoing: [], learners: [learner, toReplicaId(3)] },
        leader: null,
      },
      state: { ...state, ca: { ...state.ca, certificates: caAfter(1).caCert } },
      credentials: new Credentials(createIdentity(), membershipOf(3), null),
      staleMs: () => 1_000,
    };
  }

  function vouch(
    proofs: CaProofs,
    { voucher, presented, leader, leaderKey }: typeof usual,
    leaf = new X509Certificate(certificateOf(createIdentity(), leaderKey, leader)),
  ): Promise<unknown> {
    const issuers = chainOf(leaderKey.caCert);
    vi.mocked(hasCaKeyAt).mockImplementation(async (_, trustedCas) =>
      trustedCas(leaf, issuers).some(({ raw }) => issuers[0]?.raw.equals(raw)),
    );
    const endpoint = { host: '192.0.2.1', port: 6473 };
    const { signal } = new AbortController();
    return proofs.requestVouched({ id: voucher, cas: chainOf(presented.caCert) }, endpoint, signal);
  }

  test('accepts the leader for which the voter vouches, but none for which that leader does', async () => {
    const proofs = new CaProofs(absentHost());
    expect(await vouch(proofs, usual)).toBe(newcomer);
    expect(await vouch(proofs, { ...usual, voucher: newcomer, leader: toReplicaId(10) })).toBeNull();
    expect(proofs.proven).toEqual([newcomer]);
  });

  test.for(['voucher', 'CA'])(
    'once the %s is replaced, a vouched key counts only while it leads',
    async (part) => {
      const host = { ...absentHost() };
      const leaf = new X509Certificate(certificateOf(createIdentity(), usual.leaderKey, newcomer));
      const isAcceptedUnder = (leader: typeof voter | null): boolean => {
        host.raft = { ...host.raft, leader };
        return host.credentials.isReplica(leaf, newcomer, host.state);
      };
      await vouch(new CaProofs(host), usual, leaf);
      expect(isAcceptedUnder(null)).toBe(true);

      if (part === 'CA')
        host.state &&= { ...host.state, ca: { holders: [], certificates: caAfter(2).caCert } };
      else host.raft = { configuration: { voters: [learner], outgoing: [], learners: [] }, leader: null };
      expect([newcomer, null, learner].map(isAcceptedUnder)).toEqual([true, false, false]);
    },
  );

  test.for([
    { when: 'a learner vouches', change: { voucher: learner } },
    { when: 'it has only the key of an earlier CA', change: { leaderKey: caAfter(11) } },
    { when: 'the voter presents a replaced CA', change: { presented: caAfter(0), leaderKey: caAfter(0) } },
    { when: 'it claims the id of another member', change: { leader: learner } },
  ])('rejects a leader if $when', async ({ change }) => {
    const proofs = new CaProofs(absentHost());
    expect(await vouch(proofs, { ...usual, ...change })).toBeNull();
    expect(proofs.proven).toEqual([]);
  });
});

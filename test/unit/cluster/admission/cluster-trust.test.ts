/** Who may vouch for a leader to a member without a running replica. */
import { X509Certificate } from 'node:crypto';
import { expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { clusterTrust } from '../../../../src/cluster/admission/cluster-trust.ts';
import { chainOf } from '../../../../src/cluster/certificates/ca-chain.ts';
import { makeCa, succeedCa } from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { probe } from '../../../../src/cluster/rpc/probe.ts';
import { certificateOf, clusterId } from '../fixtures.ts';

vi.mock('../../../../src/cluster/rpc/probe.ts');

const endpoint = { host: '192.0.2.1', port: 6473 };

test.for([
  { when: 'follows a leader of this epoch', change: {}, vouches: true },
  { when: 'has no leader', change: { leader: null }, vouches: false },
  { when: 'went back to before a recovery', change: { epoch: 1 }, vouches: false },
  { when: 'has joined another cluster', change: { clusterId: 'other' }, vouches: false },
])('a known voter that $when vouches: $vouches', async ({ change, vouches }) => {
  const [voter, replicaId, unknownCa] = [createIdentity(), toReplicaId(1), makeCa(clusterId, 2)];
  const leaf = new X509Certificate(certificateOf(voter, unknownCa, replicaId));
  const cas = chainOf(unknownCa.caCert);
  const response = { clusterId, epoch: 2, leader: endpoint, ...change };
  vi.mocked(probe).mockImplementation(async (_, verify) => (verify(leaf, cas) ? Object(response) : null));

  const known = [{ replicaId, nodeId: voter.nodeId, endpoint }];
  const trust = clusterTrust({ clusterId, epoch: 2, known, caCert: makeCa(clusterId, 2).caCert }, [endpoint]);
  expect(await trust.findVoucher(cas, new AbortController().signal)).toBe(vouches);
});

test('a voter vouches for its current CA, but not for a replaced one, whose key a former voter has', async () => {
  const [voter, replicaId, replaced] = [createIdentity(), toReplicaId(1), makeCa(clusterId, 2)];
  const current = succeedCa(replaced.caCert, [replaced.caKey], Date.now());
  const leaf = new X509Certificate(certificateOf(voter, current, replicaId));
  const response = { clusterId, epoch: 2, leader: endpoint };
  vi.mocked(probe).mockImplementation(async (_, verify) =>
    verify(leaf, chainOf(current.caCert)) ? Object(response) : null,
  );

  const known = [{ replicaId, nodeId: voter.nodeId, endpoint }];
  const trust = clusterTrust({ clusterId, epoch: 2, known, caCert: makeCa(clusterId, 2).caCert }, [endpoint]);
  const { signal } = new AbortController();
  expect(await trust.findVoucher(chainOf(current.caCert), signal)).toBe(true);
  expect(await trust.findVoucher(chainOf(replaced.caCert), signal)).toBe(false);

  const formerVoter = new X509Certificate(certificateOf(createIdentity(), replaced, toReplicaId(2)));
  expect(trust.trusts(formerVoter, chainOf(replaced.caCert))).toBe(false);
});

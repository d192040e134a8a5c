/** Which certificate is accepted for which replica before, while and after the CA is replaced. */
import type { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { connect, createServer as createTlsServer } from 'node:tls';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { issuersOf } from '../../../../raft/transport/issuers.ts';
import {
  type Authority,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { Credentials, isOfCluster } from '../../../../src/cluster/certificates/credentials.ts';
import { createIdentity, type Identity, tlsIdentity } from '../../../../src/cluster/certificates/identity.ts';
import type { Membership } from '../../../../src/cluster/cluster-file.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { cluster, member, node } from '../../../support/samples/cluster-state.ts';
import { certificateOf, clusterId, membershipOf } from '../fixtures.ts';

const endpoint = { host: '10.0.0.1', port: 6473 };
const [first, nonMember] = [makeCa(clusterId, 1), makeCa(clusterId, 1)];
const second = succeedCa(first.caCert, [first.caKey], Date.now());
const third = succeedCa(second.caCert, [second.caKey], Date.now());

/** The certificate of a host with its chain, as the other side of a TLS connection sees it. */
async function shown(by: Identity, ca: Authority, replica: number): Promise<X509Certificate> {
  const tls = tlsIdentity(by, { nodeCert: certificateOf(by, ca, replica), caCert: ca.caCert });
  const server = createTlsServer({ ...tls, minVersion: 'TLSv1.3' });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const { port } = server.address() as AddressInfo;
  const socket = connect({ host: '127.0.0.1', port, rejectUnauthorized: false });
  await once(socket, 'secureConnect');
  const certificate = socket.getPeerX509Certificate();
  socket.destroy();
  server.close();
  if (certificate === undefined) throw new Error('it shows no certificate');
  return certificate;
}

/** Replicas 1 and 3 are members, 2 has been removed, and 4 is the next id. */
const log = cluster(3);
log.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: true });
const identity = createIdentity();

interface Setup extends Partial<Pick<Membership, 'epoch' | 'known' | 'caCert'>> {
  readonly self?: Identity;
  readonly state?: ClusterState | null;
}

function believes(certificate: X509Certificate, claimed: number, setup: Setup): boolean {
  const { self = createIdentity(), state = log.state, caCert = first.caCert, ...change } = setup;
  // Once there is a state, its CA counts and that of cluster.json does not.
  const membership = membershipOf(3, { caCert: state === null ? caCert : nonMember.caCert, ...change });
  const current = state && { ...state, ca: { ...state.ca, certificates: caCert } };
  return new Credentials(self, membership, null).isReplica(certificate, toReplicaId(claimed), current);
}

describe('a replica whose member record has not arrived yet', () => {
  it('is trusted if the current CA or a newer one signed its certificate', async () => {
    for (const ca of [first, second, third]) expect(believes(await shown(identity, ca, 4), 4, {})).toBe(true);
    const { caCert } = second;
    expect(believes(await shown(identity, third, 4), 4, { caCert })).toBe(true);
  });

  it('is not trusted if a replaced or unknown CA signed its certificate', async () => {
    const { caCert } = second;
    expect(believes(await shown(identity, first, 4), 4, { caCert })).toBe(false);
    expect(believes(await shown(identity, nonMember, 4), 4, {})).toBe(false);
  });

  it('is not trusted with the ids of another member or of a removed one', async () => {
    const certificate = await shown(identity, first, 4);
    expect(believes(certificate, 5, {})).toBe(false);
    expect(believes(certificate, 4, { epoch: 2 })).toBe(false);
    expect(believes(await shown(identity, first, 2), 2, {})).toBe(false);
  });
});

it('a member is identified by its recorded key, regardless of its certificate', async () => {
  const record = member(1, { publicKey: identity.publicKey.toString('base64') });
  const state = { ...log.state, members: new Map([[record.nodeId, record]]) };
  const certificate = await shown(identity, nonMember, 9);
  expect(believes(certificate, 1, { state })).toBe(true);
  expect(believes(await shown(createIdentity(), first, 1), 1, { state })).toBe(false);
});

it('until the log arrives, the voters are those listed in the join response', async () => {
  const { nodeId } = identity;
  const known = [{ replicaId: toReplicaId(1), nodeId, endpoint }];
  const { caCert } = second;
  // The voter has not renewed its certificate yet.
  expect(believes(await shown(identity, first, 1), 1, { state: null, known, caCert })).toBe(true);
  expect(believes(await shown(createIdentity(), second, 1), 1, { state: null, known, caCert })).toBe(false);
});

it("this host's previous replica, from before it lost its database, is not accepted as a peer", async () => {
  expect(believes(await shown(identity, first, 1), 1, { state: null, self: identity })).toBe(false);
});

it('a rejoining host recognises its cluster by a voter or by the CA, across CA rotations', async () => {
  const recognises = (who: X509Certificate, membership: Parameters<typeof isOfCluster>[0]): boolean =>
    isOfCluster(membership, who, issuersOf(who));
  const { caCert } = first;
  expect(recognises(await shown(createIdentity(), third, 4), { caCert, known: [] })).toBe(true);
  expect(recognises(await shown(createIdentity(), nonMember, 4), { caCert, known: [] })).toBe(false);
  const known = [{ replicaId: toReplicaId(1), nodeId: identity.nodeId, endpoint }];
  expect(recognises(await shown(identity, first, 1), { caCert: second.caCert, known })).toBe(true);
});

/** Which certificate is accepted for which replica before, while and after the CA is replaced. */
import type { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { connect, createServer as createTlsServer } from 'node:tls';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../raft/core/types.ts';
import { issuersOf } from '../../../raft/transport/issuers.ts';
import { type Authority, issue, makeCa, succeedCa } from '../../../src/cluster/certificate-authority.ts';
import { createIdentity, type Identity, tlsIdentity } from '../../../src/cluster/identity.ts';
import { type IdentityClaim, isOfCluster, isReplica } from '../../../src/cluster/peer-identity.ts';
import { bootstrapCommand, joinCommand, node, Replica } from '../state/samples.ts';

const clusterId = 'c'.repeat(32);
const endpoint = { host: '10.0.0.1', port: 6473 };
const [first, stranger] = [makeCa(clusterId, 1), makeCa(clusterId, 1)];
const second = succeedCa(first.caCert, [first.caKey], Date.now());
const third = succeedCa(second.caCert, [second.caKey], Date.now());

/** As the other side of a connection sees it, with what stands above it. */
async function shown(by: Identity, { caCert, caKey }: Authority, replica: number): Promise<X509Certificate> {
  const names = { clusterId, epoch: 1, nodeId: by.nodeId, replicaId: toReplicaId(replica) };
  const nodeCert = issue({ caCert, caKey, publicKey: by.publicKey.toString('base64'), names });
  const server = createTlsServer({ ...tlsIdentity(by, { nodeCert, caCert }), minVersion: 'TLSv1.3' });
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

/** Replicas 1 to 3 are members, 2 has been removed; 4 is the next id. */
function log(): Replica {
  const replica = new Replica();
  replica.expect('joined', bootstrapCommand());
  for (const n of [2, 3]) replica.expect('joined', joinCommand(n));
  const removal = {
    kind: 'member-remove',
    time: replica.state.time,
    nodeId: node(2),
    keepsLease: true,
  } as const;
  replica.expect('member-removed', removal);
  return replica;
}

const { state } = log();
const identity = createIdentity();

function believes(certificate: X509Certificate, claimed: number, known: Partial<IdentityClaim>): boolean {
  const nobody = { clusterId, epoch: 1, ownKey: '', known: [], state, caCert: first.caCert };
  return isReplica({ ...nobody, certificate, claimed: toReplicaId(claimed), ...known });
}

describe('a replica whose record is not here yet', () => {
  it('is believed by the CA in force, and by one that is newer than what is known here', async () => {
    for (const ca of [first, second, third]) expect(believes(await shown(identity, ca, 4), 4, {})).toBe(true);
    const { caCert } = second;
    expect(believes(await shown(identity, third, 4), 4, { caCert })).toBe(true);
  });

  it('is not believed by a CA that was replaced, or that nobody here knows', async () => {
    const { caCert } = second;
    expect(believes(await shown(identity, first, 4), 4, { caCert })).toBe(false);
    expect(believes(await shown(identity, stranger, 4), 4, {})).toBe(false);
  });

  it('is not believed under the names of another, or of one that was removed', async () => {
    const certificate = await shown(identity, first, 4);
    expect(believes(certificate, 5, {})).toBe(false);
    expect(believes(certificate, 4, { epoch: 2 })).toBe(false);
    expect(believes(await shown(identity, first, 2), 2, {})).toBe(false);
  });
});

it('a member is who holds the key on record, whatever its certificate says', async () => {
  const records = new Map(state.members);
  const [[nodeId, member] = []] = records;
  if (nodeId === undefined || member === undefined) throw new Error('nobody is a member');
  records.set(nodeId, { ...member, publicKey: identity.publicKey.toString('base64') });
  const mine = { ...state, members: records };
  const certificate = await shown(identity, stranger, 9);
  expect(believes(certificate, member.replicaId, { state: mine })).toBe(true);
  expect(believes(await shown(createIdentity(), first, 1), member.replicaId, { state: mine })).toBe(false);
});

it('before the log is here, the voters are those that the answer to the join named', async () => {
  const { nodeId } = identity;
  const known = [{ replicaId: toReplicaId(1), nodeId, endpoint }];
  const { caCert } = second;
  // The voter has not renewed its certificate yet.
  expect(believes(await shown(identity, first, 1), 1, { state: null, known, caCert })).toBe(true);
  expect(believes(await shown(createIdentity(), second, 1), 1, { state: null, known, caCert })).toBe(false);
});

it('the replica that this host was before its database was lost is no peer', async () => {
  const ownKey = identity.publicKey.toString('base64');
  expect(believes(await shown(identity, first, 1), 1, { state: null, ownKey })).toBe(false);
});

it('a host that comes back knows its cluster by a voter or by the CA, through every change of it', async () => {
  const recognises = (who: X509Certificate, membership: Parameters<typeof isOfCluster>[0]): boolean =>
    isOfCluster(membership, who, issuersOf(who));
  const { caCert } = first;
  expect(recognises(await shown(createIdentity(), third, 4), { caCert, known: [] })).toBe(true);
  expect(recognises(await shown(createIdentity(), stranger, 4), { caCert, known: [] })).toBe(false);
  const known = [{ replicaId: toReplicaId(1), nodeId: identity.nodeId, endpoint }];
  expect(recognises(await shown(identity, first, 1), { caCert: second.caCert, known })).toBe(true);
});

/** What a real replica concludes from the behaviour of its only voter, which is a bare transport on loopback. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { bootstrapState } from '../../../../raft/core/bootstrap.ts';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { PeerTransport } from '../../../../raft/transport/peer-transport.ts';
import { makeCa } from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity, tlsIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { Replica } from '../../../../src/cluster/replica/replica.ts';
import { encodeRpc } from '../../../../src/cluster/rpc/rpc.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { freePort } from '../../../support/free-port.ts';
import { append } from '../../../support/raft/members.ts';
import { certificateOf, clusterId, LOOPBACK, membershipOf, useFakeTime } from '../fixtures.ts';

const VOTER = toReplicaId(1);
const SELF = toReplicaId(2);
const PATIENCE_MS = 15_000;
const ca = makeCa(clusterId, 1);

useFakeTime();

async function start(isKnownToVoter: () => boolean) {
  const identity = createIdentity();
  const voterIdentity = createIdentity();
  const port = await freePort();
  const endpoint = { host: LOOPBACK, port };
  const voter = new PeerTransport({
    self: VOTER,
    context: Buffer.from(`${clusterId}/1`),
    bind: endpoint,
    tls: tlsIdentity(voterIdentity, { caCert: ca.caCert, nodeCert: certificateOf(voterIdentity, ca, VOTER) }),
    endpointsOf: () => [],
    authenticate: isKnownToVoter,
  });
  onTestFinished(() => voter.close());
  await voter.listen();
  const address = toIp('127.0.0.2');
  const known = [{ replicaId: VOTER, nodeId: voterIdentity.nodeId, endpoint }];
  const replica = await Replica.start({
    identity,
    membership: membershipOf(SELF, { caCert: ca.caCert, nodeCert: certificateOf(identity, ca, SELF), known }),
    caKey: null,
    storage: new MemoryStorage(bootstrapState(VOTER)),
    address,
    bind: { host: address, port },
    founding: null,
    log: recordingLog().log,
    onFatal: (error) => expect.unreachable(error.message),
  });
  onTestFinished(() => replica.close());
  return { replica, voter };
}

test('a host that a voter has rejected counts as removed only until that voter accepts it', async () => {
  let isKnown = false;
  const { replica } = await start(() => isKnown);
  await vi.waitUntil(() => replica.removedBy !== null, PATIENCE_MS);
  isKnown = true;
  await vi.waitUntil(() => replica.reachesAgent(VOTER), PATIENCE_MS);
  expect(replica.removedBy).toBeNull();
});

test('staleness counts from the loss of the leader, however long the cluster was idle before', async () => {
  const { replica, voter } = await start(() => true);
  await vi.waitUntil(() => replica.reachesAgent(VOTER), PATIENCE_MS);
  for (let second = 0; second < 10; second++) {
    await vi.advanceTimersByTimeAsync(1_000);
    // The entry does not fit the log, so it acts as a heartbeat. It is too large for a datagram, so the request follows it.
    voter.send(append(VOTER, SELF, 5_000, 100));
    await voter.request(SELF, encodeRpc({ method: 'probe' }));
  }
  expect(replica.staleMs()).toBe(0);
  while (replica.raft.leader !== null) await vi.advanceTimersToNextTimerAsync();
  await vi.advanceTimersByTimeAsync(2_000);
  expect(replica.staleMs()).toBe(2_000);
});

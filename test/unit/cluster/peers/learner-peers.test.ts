/** A real learner without a voter, on loopback, and a stand-in for a faulty learner with which it keeps a session. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { bootstrapState } from '../../../../raft/core/bootstrap.ts';
import { type Entry, toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { MemoryStorage } from '../../../../raft/storage/memory-storage.ts';
import { PeerTransport } from '../../../../raft/transport/peer-transport.ts';
import type { PeerTransportOptions } from '../../../../raft/transport/peer-transport-options.ts';
import { type Authority, makeCa } from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity, type Identity, tlsIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { Replica } from '../../../../src/cluster/replica/replica.ts';
import { proveLeadership } from '../../../../src/cluster/rpc/join-proofs.ts';
import { encodeRpc } from '../../../../src/cluster/rpc/rpc.ts';
import { encodeCommand } from '../../../../src/cluster/state/command.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { freePort } from '../../../support/free-port.ts';
import { append } from '../../../support/raft/members.ts';
import { bootstrapCommand, joinCommand, profile } from '../../../support/samples/cluster-state.ts';
import { certificateOf, clusterId, LOOPBACK, membershipOf, probeAnswer } from '../fixtures.ts';

const VOTER = toReplicaId(1);
const SELF = toReplicaId(2);
const OTHER = toReplicaId(3);
const PATIENCE_MS = 15_000;
const ca = makeCa(clusterId, 1);

/** The committed log of a cluster in which host N has the address 127.0.0.N. */
function storageOf(learners: readonly Identity[], port: number, wantsVoter: boolean | null): MemoryStorage {
  const joins = learners.map(({ nodeId, publicKey }, place) => {
    const address = toIp(`127.0.0.${place + 2}`);
    return joinCommand(place + 2, {
      nodeId,
      publicKey: publicKey.toString('base64'),
      address,
      port,
      wantsVoter,
    });
  });
  const member = { ...profile(1), address: LOOPBACK, port };
  const commands = [bootstrapCommand({ clusterId, caCertificates: ca.caCert, member }), ...joins];
  const term = toTerm(1);
  const entries: Entry[] = [...bootstrapState(VOTER).entries];
  const next = () => ({ term, index: toLogIndex(entries.length + 1) });
  for (const command of commands)
    entries.push({ kind: 'command', ...next(), payload: encodeCommand(command) });
  const configuration = { voters: [VOTER], outgoing: [], learners: [SELF, OTHER] };
  entries.push({ kind: 'configuration', ...next(), configuration });
  const hardState = { term, vote: null, commit: toLogIndex(entries.length) };
  return new MemoryStorage({ hardState, snapshot: null, entries });
}

interface Setup extends Partial<PeerTransportOptions> {
  readonly wantsVoter?: boolean | null;
  /** The CA of the other learner's certificate. */
  readonly issuer?: Authority;
}

async function start({ wantsVoter = false, issuer = ca, ...overrides }: Setup = {}) {
  const identity = createIdentity();
  const otherIdentity = createIdentity();
  const port = await freePort();
  const endpoint = { host: '127.0.0.3', port };
  const events: string[] = [];
  const other = new PeerTransport({
    self: OTHER,
    context: Buffer.from(`${clusterId}/1`),
    bind: endpoint,
    tls: tlsIdentity(otherIdentity, {
      caCert: issuer.caCert,
      nodeCert: certificateOf(otherIdentity, issuer, OTHER),
    }),
    endpointsOf: () => [],
    authenticate: () => true,
    log: (event) => events.push(event),
    ...overrides,
  });
  onTestFinished(() => other.close());
  await other.listen();
  const onFatal = vi.fn();
  const address = toIp('127.0.0.2');
  const replica = await Replica.start({
    identity,
    membership: membershipOf(SELF, { caCert: ca.caCert, nodeCert: certificateOf(identity, ca, SELF) }),
    caKey: null,
    storage: storageOf([identity, otherIdentity], port, wantsVoter),
    address,
    bind: { host: address, port },
    founding: null,
    log: createLog({ level: 'error', format: 'json', colours: false }, { write: () => true }),
    onFatal,
  });
  onTestFinished(() => replica.close());
  /** The second refusal shows that the first has been handled. */
  const isRefused = async (): Promise<void> => {
    replica.sessions.connectToLearners([OTHER]);
    await vi.waitUntil(() => events.filter((event) => event === 'session-refused').length >= 2, PATIENCE_MS);
  };
  return { replica, other, endpoint, onFatal, isRefused };
}

test('a learner cannot tell another that it was removed', async () => {
  const { replica, isRefused } = await start({ authenticate: () => false });
  await isRefused();
  expect(replica.removedBy).toBeNull();
});

test('a learner cannot stop another by claiming that its disk was rolled back', async () => {
  const { other, onFatal, isRefused } = await start();
  other.recall(new Map([[SELF, { writeSequence: 1_000, term: toTerm(9) }]]));
  await isRefused();
  expect(onFatal).not.toHaveBeenCalled();
});

test.each([
  ['is bound', false],
  ['may have been promoted', null],
])('a learner without the CA key cannot lead another, even if it %s', async (_, wantsVoter) => {
  const { replica, other } = await start({ wantsVoter });
  replica.sessions.connectToLearners([OTHER]);
  await vi.waitUntil(() => replica.reachesAgent(OTHER), PATIENCE_MS);
  expect(replica.peers().map((peer) => peer.replica)).toEqual([VOTER]);
  // It is too large for a datagram, so the request arrives after it.
  other.send(append(OTHER, SELF, 5_000, 100));
  await other.request(SELF, encodeRpc({ method: 'probe' }));
  expect(replica.raft).toMatchObject({ leader: null, term: 1 });
});

test('a learner follows a host that sends it entries once that has proved the CA key, until the CA changes', async () => {
  const { replica, other } = await start({
    onRequest: async (caller) => encodeRpc(probeAnswer({ proof: proveLeadership(ca, clusterId, caller) })),
  });
  replica.sessions.connectToLearners([OTHER]);
  await vi.waitUntil(() => {
    other.send(append(OTHER, SELF, 5_000, 100));
    return replica.raft.leader === OTHER;
  }, PATIENCE_MS);
  expect(replica.trust.proofs.proven).toEqual([OTHER]);
  vi.spyOn(replica.credentials, 'caCert').mockReturnValue(makeCa(clusterId, 1).caCert);
  expect(replica.trust.proofs.proven).toEqual([]);
});

const foreignCa = makeCa(clusterId, 1);

test.each([
  ["is believed with the key of the cluster's CA", ca, ca, [OTHER]],
  ['is ignored with another key', ca, foreignCa, []],
  ['is ignored with a CA of its own', foreignCa, foreignCa, []],
])('a learner that claims to lead %s', async (_, issuer, signer, found) => {
  const { replica, endpoint } = await start({
    issuer,
    onRequest: async (caller) =>
      encodeRpc(probeAnswer({ isLeader: true, proof: proveLeadership(signer, clusterId, caller) })),
  });
  // On a busy machine a probe would time out, which has the same result as a rejected proof.
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  onTestFinished(() => void vi.useRealTimers());
  expect(await replica.directory.leaderSearch.addContact(endpoint, new AbortController().signal)).toBe(OTHER);
  expect(replica.directory.leaderSearch.found).toEqual(found);
});

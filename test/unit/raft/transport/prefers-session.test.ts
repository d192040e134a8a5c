/** The option `prefersSession`. */
import { afterEach, expect, it, vi } from 'vitest';
import { toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { DATAGRAM_PROOF_MS } from '../../../../raft/limits.ts';
import {
  append,
  Cluster,
  datagramsTo,
  heartbeat,
  isConnected,
  type Member,
} from '../../../support/raft/members.ts';

const patience = { timeout: 30_000, interval: 10 };
const [one, two] = [toReplicaId(1), toReplicaId(2)];
const PAYLOAD_BYTES = 900;

afterEach(() => void vi.restoreAllMocks());

async function connect(cluster: Cluster, { isLeaderOld }: { readonly isLeaderOld: boolean }) {
  const leader = await cluster.start(one, isLeaderOld ? {} : { prefersSession: () => true });
  const learner = await cluster.start(two, { prefersSession: () => true });
  for (const { transport } of [leader, learner]) transport.setPeers(cluster.ids);
  await vi.waitUntil(() => isConnected(leader, two) && isConnected(learner, one), patience);
  if (isLeaderOld) await vi.waitUntil(() => datagramsTo(leader, two) === 'ok', patience);
  return { leader, learner };
}

/** Sends a message, and resolves with the way by which it has arrived. */
async function wayOfMessage(from: Member, to: Member): Promise<'datagram' | 'session'> {
  const bytesBefore = to.transport.traffic.datagram.receivedBytes;
  to.received.length = 0;
  from.transport.send(append(from.id, to.id, PAYLOAD_BYTES));
  await vi.waitUntil(() => to.received.length > 0, patience);
  return to.transport.traffic.datagram.receivedBytes - bytesBefore > PAYLOAD_BYTES ? 'datagram' : 'session';
}

it('messages take the session although datagrams work', async () => {
  await using cluster = await Cluster.of(2);
  const { leader, learner } = await connect(cluster, { isLeaderOld: false });
  expect(await wayOfMessage(leader, learner)).toBe('session');
  expect(await wayOfMessage(learner, leader)).toBe('session');
});

it('a leader that sends its heartbeats as datagrams gets datagrams back', async () => {
  await using cluster = await Cluster.of(2);
  const { leader, learner } = await connect(cluster, { isLeaderOld: true });
  await vi.waitUntil(async () => {
    leader.transport.send(heartbeat(one, two, 1));
    return (await wayOfMessage(learner, leader)) === 'datagram';
  }, patience);
});

it('a peer that gets no messages learns of disk writes without a datagram, so that it can detect a rollback', async () => {
  await using cluster = await Cluster.of(2);
  const { leader, learner } = await connect(cluster, { isLeaderOld: false });
  let seen: number | undefined;
  learner.transport.onSeen = (positions) => {
    seen = positions.get(one)?.writeSequence;
  };
  leader.transport.position = () => ({ writeSequence: 7, term: toTerm(1) });
  const now = performance.now.bind(performance);
  vi.spyOn(performance, 'now').mockImplementation(() => now() + DATAGRAM_PROOF_MS);
  await vi.waitUntil(() => seen === 7, patience);
  for (const { transport } of [leader, learner]) expect(transport.traffic.datagram.sentBytes).toBe(0);
});

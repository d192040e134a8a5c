import { expect, it, vi } from 'vitest';
import { BACKLOG_MS_MAX, DATAGRAM_BLOCKED_MS, DATAGRAMS_PER_TURN } from '../../../../raft/limits.ts';
import { ReadBacklog } from '../../../../raft/transport/read-backlog.ts';
import { append, Cluster, datagramsTo, heartbeat } from '../../../support/raft/members.ts';

const patience = { timeout: 30_000, interval: 10 };

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

it(
  'a busy replica does not mark a peer as blocked while its acknowledgement is still unread',
  patience,
  async () => {
    await using cluster = await Cluster.of(3);
    const [busy, talker, peer] = await cluster.startAll();
    if (busy === undefined || talker === undefined || peer === undefined)
      throw new Error('three were started');
    await vi.waitFor(() => {
      for (const other of [talker, peer])
        expect([datagramsTo(busy, other.id), datagramsTo(other, busy.id)]).toEqual(['ok', 'ok']);
    }, patience);
    let isRead = false;
    busy.transport.onMessage = ({ kind, from }) => {
      if (from === talker.id) block(DATAGRAM_BLOCKED_MS / DATAGRAMS_PER_TURN);
      else if (kind === 'heartbeat-request') isRead = true;
    };
    peer.transport.onMessage = () => {
      // The large message takes the stream, and shows that the peer is alive long before its datagram is read.
      peer.transport.send(append(peer.id, busy.id, 5_000));
      peer.transport.send(heartbeat(peer.id, busy.id, 1));
    };
    busy.transport.send(heartbeat(busy.id, peer.id, 1));
    for (let sent = 0; sent < 3 * DATAGRAMS_PER_TURN; sent++)
      talker.transport.send(append(talker.id, busy.id, 600));
    await vi.waitUntil(() => isRead, patience);
    expect(busy.logged.filter(({ event }) => event === 'datagrams-blocked')).toEqual([]);
  },
);

it.each([
  ['a stray datagram does not hide a backlog of unread datagrams', 1, BACKLOG_MS_MAX],
  ['a datagram flood is not mistaken for a read backlog', DATAGRAMS_PER_TURN - 1, 0],
])('%s', (_, forged, excusedMs) => {
  const backlog = new ReadBacklog();
  for (let read = 0; read < DATAGRAMS_PER_TURN; read++) backlog.count(read >= forged);
  expect(backlog.readUpToMs(60_000)).toBe(60_000 - excusedMs);
});

/** A replica that restarts among many peers, which all need a new session at once. */
import { execFileSync } from 'node:child_process';
import { expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { ACCEPT_QUEUE_MAX } from '../../../../raft/limits.ts';
import { cluster, eventually } from '../../../support/raft/pairs.ts';

const self = toReplicaId(1);

it('dials all peers of low priority, but only one in each turn of the event loop', async () => {
  const peers = Array.from({ length: 12 }, (_, place) => toReplicaId(place + 2));
  const dialled = new Set<number>();
  let inTurn = 0;
  let mostInTurn = 0;
  const members = await cluster(1);
  const stopped = await members.start(self);
  const endpoint = { host: '127.0.0.1', port: stopped.transport.port };
  await stopped.transport.close();
  const { transport } = await members.start(self, {
    hasManyPeers: () => true,
    connectsByItself: () => true,
    endpointsOf: (peer) => {
      dialled.add(peer);
      inTurn += 1;
      mostInTurn = Math.max(mostInTurn, inTurn);
      setImmediate(() => {
        inTurn = 0;
      });
      return [endpoint];
    },
  });
  transport.setPeers(peers);
  await eventually(() => expect(dialled.size).toBe(peers.length));
  expect(mostInTurn).toBe(1);
});

it('lets few callers queue while it is too busy to accept them', async () => {
  const { transport } = await (await cluster(1)).start(self, { hasManyPeers: () => true });
  // Connects until an attempt gets no response. This process is blocked meanwhile, and accepts nothing.
  const callers = `let connected = 0;
    const report = () => { console.log(String(connected)); process.exit(); };
    const call = () => {
      const timer = setTimeout(() => setImmediate(report), 300);
      require('net').connect(${transport.port}, '127.0.0.1', () => { clearTimeout(timer); connected += 1; call(); });
    };
    call();`;
  const connected = Number(execFileSync(process.execPath, ['-e', callers], { encoding: 'utf8' }));
  expect(connected).toBeGreaterThan(0);
  expect(connected).toBeLessThanOrEqual(ACCEPT_QUEUE_MAX + 1);
});

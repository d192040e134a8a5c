/** How the Connector tells an overloaded peer from one that is down. */
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { expect, it, onTestFinished, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { DIAL_BACKOFF_MS_MAX } from '../../../../raft/limits.ts';
import { Connector } from '../../../../raft/transport/connector.ts';
import { FailedHandshakes } from '../../../../raft/transport/failed-handshakes.ts';

const FACTOR = 4;

it('pauses longer for a peer that leaves handshakes unfinished, until that peer refuses connections', async () => {
  const server = createServer((socket) => socket.once('data', () => socket.destroy()));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const endpoint = { host: '127.0.0.1', port: (server.address() as AddressInfo).port };
  const settings = {
    bind: endpoint,
    tls: { cert: '', ca: '' },
    endpointsOf: () => [endpoint],
    backoffFactor: () => FACTOR,
  };
  const owner = { seen: { entries: () => new Map() }, hasLowPriority: () => false, log: () => undefined };
  const redialer = new Connector(settings as never, owner as never).redialerFor(
    toReplicaId(2),
    () => false,
    new FailedHandshakes(),
  );
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date'] });
  onTestFinished(() => {
    vi.useRealTimers();
    server.close();
  });

  async function pauseAfter(failures: number): Promise<number> {
    for (let n = 0; n < failures; n++) await expect(redialer.now()).rejects.toThrow('the connection failed');
    const failedAtMs = Date.now();
    vi.runAllTimers();
    return Date.now() - failedAtMs;
  }

  expect(await pauseAfter(10)).toBeGreaterThan(FACTOR * DIAL_BACKOFF_MS_MAX);
  server.close();
  expect(await pauseAfter(1)).toBeLessThan(FACTOR * DIAL_BACKOFF_MS_MAX);
});

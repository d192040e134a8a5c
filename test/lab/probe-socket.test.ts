/** The socket for probes on a real kernel. */
import { expect, onTestFinished, test } from 'vitest';
import { ipAdd, toIp } from '../../src/lib/net/ip.ts';
import { encodeRequest, NONCE_BYTES, shortestEcho } from '../../src/linux/icmp/echo.ts';
import { openProbeSocket } from '../../src/linux/icmp/probe-socket.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { Lab } from '../support/lab/lab.ts';

test('probes that wait for the ARP replies of dead hosts leave room for further probes', async () => {
  await using lab = await Lab.create();
  const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  const options = { source: toIp(host.address), routing: null, identifier: 1, onReadable: () => undefined };
  const socket = inNamespace(host.netns, () => openProbeSocket(options));
  onTestFinished(() => socket?.close());
  const echo = { identifier: 1, sequence: 1, nonce: Buffer.alloc(NONCE_BYTES), length: shortestEcho(4) };
  const dead = Array.from({ length: 2_000 }, (_, place) => ipAdd(toIp('10.99.1.100'), place % 50));
  const sent = dead.filter((address) => socket?.send(address, encodeRequest(4, echo)));
  expect(sent.length).toBe(dead.length);
});

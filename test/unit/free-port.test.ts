import { once } from 'node:events';
import { createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { bindFreePort, freePort } from '../support/free-port.ts';

test('a port is not drawn again while nothing listens on it', async () => {
  const first = await freePort();
  const { port, tcp, udp } = await bindFreePort('127.0.0.1', first);
  onTestFinished(() => void [tcp.close(), udp.close()]);
  expect(port).not.toBe(first);
});

test('the reservation is an abstract socket, which other processes cannot take', async () => {
  const name = `\0tsflannel-test-port-${await freePort()}`;
  await expect(once(createServer().listen(name), 'listening')).rejects.toMatchObject({ code: 'EADDRINUSE' });
});

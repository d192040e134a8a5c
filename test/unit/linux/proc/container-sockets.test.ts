/** Reads real sockets of this process, as if it were a container. */
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { boundSockets, parseSockets } from '../../../../src/linux/proc/container-sockets.ts';

test('finds a listening socket, but not in a process of another container', async () => {
  const server = createServer().listen(0, '127.0.0.1');
  onTestFinished(() => void server.close());
  await once(server, 'listening');
  const { address, port } = server.address() as AddressInfo;
  expect(boundSockets({ id: '/', pid: process.pid }, 'tcp')).toContainEqual({ address, port });
  expect(boundSockets({ id: 'f'.repeat(64), pid: process.pid }, 'tcp')).toBeNull();
});

test("reads IPv6 and mapped addresses, and skips connections and Docker's DNS server", () => {
  const rows = [
    '0: 00000000000000000000000001000000:0050 0:0 0A ',
    '1: 0000000000000000FFFF00000100007F:1F90 0:0 0A ',
    '2: 0B00007F:A001 0:0 0A ',
    '3: 0201060A:0050 0202060A:C001 01 ',
  ];
  expect(parseSockets(rows.join('\n'), 'tcp')).toEqual([
    { address: '::1', port: 80 },
    { address: '127.0.0.1', port: 8080 },
  ]);
});

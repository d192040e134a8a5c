/** The peers of this process's own sockets on loopback. The scenario of `tsflannel network` covers conntrack. */
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { openConnections, peersOf } from '../../../../src/linux/proc/connection-peers.ts';
import { freeLoopbackAddress } from '../../../support/free-port.ts';

const [local, peer] = [toIp(await freeLoopbackAddress()), toIp('127.62.3.4')];
const peersAt = (own: string): Promise<readonly string[]> =>
  openConnections(new Set([toIp(own)]), (connection) => connection.peer === peer).then(peersOf);

test.each([
  ['IPv4', local],
  ['IPv4-mapped', `::ffff:${local}`],
])('an idle client of a server on an %s address is a peer of that address only', async (_, host) => {
  const server = createServer().listen(0, host);
  await once(server, 'listening');
  const client = connect({ host: local, port: (server.address() as AddressInfo).port, localAddress: peer });
  onTestFinished(() => {
    client.destroy();
    server.close();
  });
  await once(server, 'connection');
  expect(await peersAt(local)).toEqual([peer]);
  expect(await peersAt('127.61.1.3')).toEqual([]);
  await once(client.end(), 'close');
  expect(await peersAt(local)).toEqual([]);
});

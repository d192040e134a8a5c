/** Has a server send TCP segments far outside the window of a connection, as delayed duplicates would be. */
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { internetChecksum } from '../../../src/lib/net/checksum.ts';
import { ipFromBytes } from '../../../src/lib/net/ip.ts';
import { IP_PROTOCOL } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import * as libc from '../../../src/linux/syscalls/libc.ts';
import { ADDRESS_FAMILY, socketAddress } from '../../../src/linux/syscalls/socket.ts';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';
import { open } from './sockets.ts';

const PORT = 7000;
const SOCK_RAW_NONBLOCKING = 3 | 0o4000;
const FLAG = { fin: 0x01, ack: 0x10 };
const DISTANCE = 100_000_000;
const CONNECTIONS_MAX = 200;

/** Connects to `address` until each server has had a connection. Rejects if a stray segment resets one. */
export async function surviveStraySegments(
  client: Namespace,
  address: string,
  servers: readonly Namespace[],
): Promise<void> {
  const closers: (() => unknown)[] = [];
  using _ = { [Symbol.dispose]: () => void closers.map((close) => close()) };
  const unreached = new Set(servers);
  for (const namespace of servers) {
    const raw = inNamespace(namespace.netns, () =>
      libc.socket(ADDRESS_FAMILY[4], SOCK_RAW_NONBLOCKING, IP_PROTOCOL.tcp),
    );
    const server = createServer((socket) => {
      unreached.delete(namespace);
      sendStraySegments(raw, socket);
      socket.on('error', () => undefined).pipe(socket);
    });
    closers.push(
      () => libc.close(raw),
      () => server.close(),
    );
    await once(
      inNamespace(namespace.netns, () => server.listen(PORT)),
      'listening',
    );
  }
  for (let count = 0; unreached.size > 0; count++) {
    if (count === CONNECTIONS_MAX) throw new Error(`${address} does not lead to every server`);
    const socket = open(client, address, PORT);
    socket.setTimeout(20_000, () => socket.destroy(new Error(`${address} has stopped responding`)));
    await once(socket, 'data');
    socket.end('still there?');
    await once(socket, 'close');
  }
}

/** Takes the numbers from the ACK that ended the handshake, and then greets the client. */
function sendStraySegments(raw: number, socket: Socket): void {
  const packet = Buffer.alloc(40);
  while (packet.readUInt16BE(20) !== socket.remotePort || packet[33] !== FLAG.ack)
    if (libc.recvfrom(raw, packet, packet.length, 0, Buffer.alloc(0), [0]) < 0)
      throw new Error('the handshake was not captured');
  const client = socketAddress(ipFromBytes(packet, 12, 16));
  for (const flags of [FLAG.ack, FLAG.ack | FLAG.fin]) {
    const segment = Buffer.alloc(24);
    segment.writeUInt16BE(PORT, 0);
    segment.writeUInt16BE(packet.readUInt16BE(20), 2);
    segment.writeUInt32BE((packet.readUInt32BE(28) + DISTANCE) >>> 0, 4);
    segment.writeUInt32BE(packet.readUInt32BE(24), 8);
    // The length of the header, the flags and the window.
    segment.set([5 << 4, flags, 1, 0], 12);
    const pseudoHeader = [packet.subarray(12, 20), Uint8Array.of(0, IP_PROTOCOL.tcp, 0, segment.length)];
    segment.writeUInt16BE(internetChecksum(...pseudoHeader, segment), 16);
    if (libc.sendto(raw, segment, segment.length, 0, client, client.length) < 0)
      throw new Error(`sendto failed with errno ${libc.errno()}`);
  }
  socket.write('hello');
}

/**
 * The baseline for a lease among hundreds of hosts: the smallest program that brings an entry to all of them, with none of
 * our logic. `fleet-floor.js receive ADDRESS...` decrypts, parses and answers datagrams at each address, and prints the
 * wall-clock time whenever all addresses have got one. `fleet-floor.js send ADDRESS...` prints the time and sends one to each.
 */
import { createCipheriv, createDecipheriv } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';

const PORT = 6474;
const CIPHER = ['aes-256-gcm', Buffer.alloc(32), Buffer.alloc(12)] as const;
/** About as long as the log entry of a lease. */
const ENTRY = JSON.stringify({ lease: 'x'.repeat(400) });

const [mode, ...addresses] = process.argv.slice(2);
const seal = (text: string): Buffer => createCipheriv(...CIPHER).update(text);
const open = (bytes: Buffer): unknown => JSON.parse(`${createDecipheriv(...CIPHER).update(bytes)}`);
const printTime = (): void => void process.stdout.write(`${Date.now()}\n`);

if (mode === 'send') {
  const socket = createSocket('udp4').on('message', open).bind();
  await once(socket, 'listening');
  printTime();
  await Promise.all(addresses.map((to) => new Promise((sent) => socket.send(seal(ENTRY), PORT, to, sent))));
  socket.close();
} else {
  let received = 0;
  for (const address of addresses) {
    const socket = createSocket('udp4').bind(PORT, address);
    socket.on('message', (bytes, from) => {
      open(bytes);
      socket.send(seal('true'), from.port, from.address);
      if (++received % addresses.length === 0) printTime();
    });
    await once(socket, 'listening');
  }
  printTime();
}

/**
 * A DNS client that keeps one socket, as c-ares does, run as a program of its own in a container:
 * `node dns-client.js SERVERS NAMES COUNT EVERY_MS [AGAIN_MS]`.
 *
 * It sends COUNT queries, one every EVERY_MS, or fewer if SIGTERM comes. Servers and names are lists (`a,b`) and are used in
 * turn. With EVERY_MS 0 each query follows the response to the one before. With AGAIN_MS it repeats a query once if there is no answer by then.
 *
 * It prints `asking` with the first query, and one line of JSON a second after the last. That line has three lists in the
 * order of the queries: `answers` (the address, `rcode N`, or null), `askedAt`, and `times` (milliseconds, or null).
 */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { setTimeout as delay } from 'node:timers/promises';

const [, , serverList = '', nameList = '', count = '1', everyMs = '10', againMs] = process.argv;
const servers = serverList.split(',');
const names = nameList.split(',');
const HEADER_BYTES = 12;

const answers: (string | null)[] = [];
const times: (number | null)[] = [];
const askedAt: number[] = [];
const sentAtMs: number[] = [];

function query(id: number): Buffer {
  const name = names[id % names.length] ?? '';
  const labels = name.split('.').flatMap((label) => [Buffer.of(label.length), Buffer.from(label)]);
  const head = Buffer.from([id >> 8, id & 0xff, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
  return Buffer.concat([head, ...labels, Buffer.from([0, 0, 1, 0, 1])]);
}

const socket = createSocket('udp4');
socket.on('message', (message) => {
  const id = message.readUInt16BE(0);
  if (answers[id] !== null || message.length < HEADER_BYTES) return;
  times[id] = performance.now() - (sentAtMs[id] ?? 0);
  const hasAddress = message.readUInt16BE(6) > 0;
  answers[id] = hasAddress ? message.subarray(-4).join('.') : `rcode ${message.readUInt8(3) & 0xf}`;
});
let isAsking = true;
process.once('SIGTERM', () => {
  isAsking = false;
});
const beganMs = performance.now();
for (let id = 0; isAsking && id < Number(count); id++) {
  if (everyMs !== '0') await delay(Math.max(0, beganMs + id * Number(everyMs) - performance.now()));
  answers.push(null);
  times.push(null);
  askedAt.push(Date.now());
  sentAtMs.push(performance.now());
  const ask = (): void => socket.send(query(id), 53, servers[id % servers.length]);
  ask();
  if (againMs !== undefined)
    setTimeout(() => {
      if (answers[id] === null) ask();
    }, Number(againMs));
  if (id === 0) process.stdout.write('asking\n');
  if (everyMs === '0') await once(socket, 'message');
}
await delay(1_000 + Number(againMs ?? 0));
socket.close();
process.stdout.write(`${JSON.stringify({ answers, askedAt, times })}\n`);

/**
 * A container of the enforced network: `tenant.js PROJECT HOST`. It tells each client who it is, and keeps connecting to
 * both tenants of every other host. The policy forbids half of those connections.
 */
import { openSync, writeSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { networkInterfaces } from 'node:os';
import { text } from 'node:stream/consumers';
import { type Attempt, nowMs, PORT, type Tenant } from './records.ts';

const INTERVAL_MS = 300;
const RESPONSE_MS = 1_500;

const [project = '', host = ''] = process.argv.slice(2);
const self: Tenant = { project, host };
const records = openSync('/records/attempts', 'a');

/** The first two addresses in the slices of the other hosts. */
function targets(): readonly string[] {
  const own = networkInterfaces()['eth0']?.find(({ family }) => family === 'IPv4');
  if (own === undefined) return [];
  const [first, second, ownSlice] = own.address.split('.');
  const slices = ['1', '2', '3'].filter((slice) => slice !== ownSlice);
  return slices.flatMap((slice) => [2, 3].map((last) => [first, second, slice, last].join('.')));
}

async function tenantAt(address: string): Promise<Tenant> {
  const socket = connect({ host: address, port: PORT, signal: AbortSignal.timeout(RESPONSE_MS) });
  return JSON.parse(await text(socket));
}

async function send(address: string): Promise<void> {
  const startMs = nowMs();
  const server = await tenantAt(address).catch(() => null);
  const attempt: Attempt = { client: self, startMs, server };
  writeSync(records, `${JSON.stringify(attempt)}\n`);
}

createServer((socket) => socket.on('error', () => socket.destroy()).end(JSON.stringify(self))).listen(PORT);
setInterval(() => targets().forEach(send), INTERVAL_MS);

/**
 * Ports and loopback addresses for tests in the machine's own network namespace. Each stays reserved until this process
 * ends, so no other test gets it, in this run or another, even while nothing listens on it.
 */
import { randomInt } from 'node:crypto';
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Server } from 'node:net';

/** Below Linux's ephemeral range, where any outgoing connection may take a port before the test listens on it. */
const PORTS = { from: 12_000, below: 32_768 };
const PORT_COUNT = PORTS.below - PORTS.from;

export interface BoundPort {
  readonly port: number;
  readonly tcp: Server;
  readonly udp: Socket;
}

/**
 * Listens on one free port of `host` with both protocols. The search starts anywhere, so that a port is rarely used again
 * while the peers of an earlier test may still connect to it.
 */
export async function bindFreePort(
  host: string,
  first: number = randomInt(PORTS.from, PORTS.below),
): Promise<BoundPort> {
  for (let port = first; port < first + PORT_COUNT; port += 1) {
    const candidate = port < PORTS.below ? port : port - PORT_COUNT;
    const bound = (await reserve(candidate)) ? await bind(host, candidate) : null;
    if (bound !== null) return bound;
  }
  throw new Error(`All ports from ${PORTS.from} to ${PORTS.below - 1} are reserved or in use.`);
}

/** A port that is free for TCP and UDP on every address of this machine. */
export async function freePort(): Promise<number> {
  const bound = await bindFreePort('::');
  await release(bound);
  return bound.port;
}

export function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, freePort));
}

/** A loopback address that no other test uses, for a test that cannot choose its ports. It is named after a reserved port. */
export async function freeLoopbackAddress(): Promise<string> {
  const port = await freePort();
  return `127.71.${port >> 8}.${port & 255}`;
}

/** Like a port, the name of an abstract socket has one owner in a network namespace, and is released when the owner dies. */
function reserve(port: number): Promise<boolean> {
  return listens(createServer().listen(`\0tsflannel-test-port-${port}`).unref());
}

/** Null if another program uses the port. */
async function bind(host: string, port: number): Promise<BoundPort | null> {
  const tcp = createServer();
  const udp = createSocket(host.includes(':') ? 'udp6' : 'udp4');
  if ((await listens(tcp.listen(port, host))) && (await listens(udp.bind(port, host))))
    return { port, tcp, udp };
  await release({ port, tcp, udp });
  return null;
}

/** False if the socket's address is in use. */
async function listens(socket: Server | Socket): Promise<boolean> {
  try {
    await once(socket, 'listening');
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'EADDRINUSE') return false;
    throw error;
  }
}

async function release({ tcp, udp }: BoundPort): Promise<void> {
  await Promise.all([once(tcp.close(), 'close'), once(udp.close(), 'close')]);
}

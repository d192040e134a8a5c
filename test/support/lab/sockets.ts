/**
 * Tells whether packets pass a firewall, with sockets that the test process itself opens in the lab's namespaces. No
 * process has to start first, and the kernel delivers a packet between namespaces within the call that sends it. So a
 * packet that has not arrived after a short wait was dropped.
 */
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { connect, createServer, isIP, type LookupFunction } from 'node:net';
import { text } from 'node:stream/consumers';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';

/** The wait for a packet that must be dropped. */
export const DROPPED_MS = 200;
/** The wait for a packet that must arrive; it allows for a busy machine. */
export const ARRIVES_MS = 20_000;

/** The port that `listen` and the connections use by default. */
export const PORT = 8080;

/** Answers each TCP connection to these ports with the caller's address, until this process ends. */
export async function listen(on: Namespace, ports: readonly number[] = [PORT]): Promise<void> {
  for (const port of ports) {
    const server = createServer((socket) =>
      socket.on('error', () => undefined).end(socket.remoteAddress?.replace('::ffff:', '') ?? ''),
    );
    inNamespace(on.netns, () => server.listen(port).unref());
    await once(server, 'listening');
  }
}

/** Connects to a port of `listen`, and resolves with the source address that the server saw. Rejects if that fails. */
export async function seenAs(
  from: Namespace,
  to: string,
  port: number = PORT,
  source?: string,
): Promise<string> {
  const socket = open(from, to, port, source);
  socket.setTimeout(ARRIVES_MS, () =>
    socket.destroy(new Error(`${from.name} does not reach ${to} port ${port}`)),
  );
  return await text(socket);
}

/** Whether a TCP connection is refused or stays unanswered. */
export async function isBlocked(
  from: Namespace,
  to: string,
  port: number = PORT,
  source?: string,
): Promise<boolean> {
  const socket = open(from, to, port, source);
  const isConnected = await happens(once(socket, 'connect'), DROPPED_MS).catch(() => false);
  socket.destroy();
  return !isConnected;
}

export interface Datagram {
  readonly from: Namespace;
  readonly to: Namespace;
  readonly destination: string;
  /** The source address, which `from` must have. By default the kernel chooses it. */
  readonly source?: string;
  /** The destination port; by default a free one. */
  readonly port?: number;
  readonly payload?: Uint8Array;
}

/** Sends a UDP datagram, and resolves to whether it arrives. `isExpected` only decides how long to wait for it. */
export async function arrives(datagram: Datagram, isExpected: boolean): Promise<boolean> {
  const { from, to, destination, source, port = 0, payload = 'hello' } = datagram;
  const any = isIP(destination) === 4 ? '0.0.0.0' : '::';
  const [receiver, sender] = await Promise.all([bind(to, any, port), bind(from, source ?? any, 0)]);
  // A drop on the sender's own host makes the call fail.
  sender.send(payload, receiver.address().port, destination, () => undefined);
  const hasArrived = await happens(once(receiver, 'message'), isExpected ? ARRIVES_MS : DROPPED_MS);
  for (const socket of [receiver, sender]) socket.close();
  return hasArrived;
}

export async function bind(on: Namespace, address: string, port: number): Promise<Socket> {
  const socket = createSocket({
    type: isIP(address) === 4 ? 'udp4' : 'udp6',
    lookup: (name, _, done) => setImmediate(() => inNamespace(on.netns, () => done(null, name, isIP(name)))),
  });
  await once(socket.bind(port, address), 'listening');
  return socket;
}

/** Node makes a socket only in the callback of its name lookup, so that callback has to run in the namespace. */
export function open(
  from: Namespace,
  to: string,
  port: number,
  localAddress?: string,
  localPort?: number,
): ReturnType<typeof connect> {
  const lookup: LookupFunction = (_name, _options, done) =>
    setImmediate(() => inNamespace(from.netns, () => done(null, to, isIP(to))));
  return connect({
    host: 'server',
    port,
    lookup,
    autoSelectFamily: false,
    ...(localAddress && { localAddress }),
    ...(localPort && { localPort }),
  });
}

/** Whether an event comes in time. One that is pending when the time is over still counts: this process may have been busy. */
export async function happens(event: Promise<unknown>, timeoutMs: number): Promise<boolean> {
  let start: NodeJS.Immediate | undefined;
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<boolean>((resolve) => {
    // The time starts only once the socket exists, which `open` and `bind` leave to an immediate.
    start = setImmediate(() => {
      timer = setTimeout(() => setImmediate(resolve, false), timeoutMs);
    });
  });
  return await Promise.race([event.then(() => true), timeout]).finally(() => {
    clearImmediate(start);
    clearTimeout(timer);
  });
}

/** Finds a port that is free for both TCP and UDP. */
import { randomInt } from 'node:crypto';
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Server } from 'node:net';

const ATTEMPTS_MAX = 256;
/** Below Linux's ephemeral range, where any outgoing connection may take a port before the test listens on it. */
const PORTS = { from: 12_000, below: 32_768 };

export interface BoundPort {
  readonly port: number;
  readonly tcp: Server;
  readonly udp: Socket;
}

/** Listens on one free port of `host` with both protocols. */
export async function bindFreePort(host: string): Promise<BoundPort> {
  for (let attempt = 1; ; attempt += 1) {
    const port = randomInt(PORTS.from, PORTS.below);
    const tcp = createServer();
    const udp = createSocket(host.includes(':') ? 'udp6' : 'udp4');
    try {
      await once(tcp.listen(port, host), 'listening');
      await once(udp.bind(port, host), 'listening');
      return { port, tcp, udp };
    } catch (error) {
      await release({ port, tcp, udp });
      if ((error as NodeJS.ErrnoException).code !== 'EADDRINUSE' || attempt === ATTEMPTS_MAX) throw error;
    }
  }
}

/** Different ports that are free on every address of this machine. */
export async function freePorts(count: number): Promise<number[]> {
  const bound = await Promise.all(Array.from({ length: count }, () => bindFreePort('::')));
  await Promise.all(bound.map(release));
  return bound.map(({ port }) => port);
}

export async function freePort(): Promise<number> {
  const bound = await bindFreePort('::');
  await release(bound);
  return bound.port;
}

async function release({ tcp, udp }: BoundPort): Promise<void> {
  await Promise.all([once(tcp.close(), 'close'), once(udp.close(), 'close')]);
}

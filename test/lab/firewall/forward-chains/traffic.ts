/** Sends pings, TCP and UDP in both directions between one container and others, and reports what got a reply. */
import { once, setMaxListeners } from 'node:events';
import { type Family, ipFamily, toIp } from '../../../../src/lib/net/ip.ts';
import { pingOnce } from '../../../../src/linux/icmp/ping.ts';
import { inNamespace } from '../../../support/lab/in-namespace.ts';
import type { Container } from '../../../support/lab/lab.ts';
import { bind, DROPPED_MS, happens, listen, open } from '../../../support/lab/sockets.ts';
import { PORTS, type Protocol } from './chains.ts';

export interface Attempt {
  readonly protocol: Protocol;
  /** Null for a ping. */
  readonly port: number | null;
  hasPassed: boolean;
}

/** Responds to TCP and UDP on all of `PORTS`, until this process ends. */
export async function serve(container: Container): Promise<void> {
  await listen(container, PORTS);
  for (const address of container.addresses)
    for (const port of PORTS) {
      const socket = await bind(container, address, port);
      socket
        .unref()
        .on('message', (data, from) => socket.send(data, from.port, from.address, () => undefined));
    }
}

export function addressOf({ addresses }: Container, family: Family): string {
  return addresses.find((address) => ipFamily(toIp(address)) === family) ?? '';
}

export async function tryTraffic(
  local: Container,
  remotes: readonly Container[],
  family: Family,
): Promise<readonly Attempt[]> {
  const ending = new AbortController();
  setMaxListeners(0, ending.signal);
  const attempts: Attempt[] = [];
  const start = (protocol: Protocol, port: number | null, passes: Promise<boolean>): Promise<void> => {
    const attempt = { protocol, port, hasPassed: false };
    attempts.push(attempt);
    return passes.then(
      (hasPassed) => void Object.assign(attempt, { hasPassed }),
      () => undefined,
    );
  };
  const ways = remotes.flatMap((remote) => [[local, remote] as const, [remote, local] as const]);
  const all = Promise.all(
    ways.flatMap(([from, to]) => {
      const way = { from, source: addressOf(from, family), to: addressOf(to, family), signal: ending.signal };
      return [
        start('icmp', null, ping(way)),
        ...PORTS.flatMap((port) => [
          start('tcp', port, connect(way, port)),
          start('udp', port, echo(way, port)),
        ]),
      ];
    }),
  );

  // An exchange takes several turns of the event loop, so the wait ends only after a period without any success.
  const passed = (): number => attempts.filter(({ hasPassed }) => hasPassed).length;
  for (let before = -1; before < passed();) {
    before = passed();
    await happens(all, DROPPED_MS);
  }
  ending.abort();
  await all;
  return attempts;
}

interface Way {
  readonly from: Container;
  readonly source: string;
  readonly to: string;
  readonly signal: AbortSignal;
}

async function ping({ from, source, to, signal }: Way): Promise<boolean> {
  const options = { source: toIp(source), to: toIp(to), length: null, waitMs: 60_000, signal };
  return (await inNamespace(from.netns, () => pingOnce(options))).kind === 'answered';
}

async function connect({ from, to, signal }: Way, port: number): Promise<boolean> {
  const socket = open(from, to, port).on('error', () => undefined);
  await once(socket, 'data', { signal }).finally(() => socket.destroy());
  return true;
}

async function echo({ from, source, to, signal }: Way, port: number): Promise<boolean> {
  const socket = await bind(from, source, 0);
  socket.send('hello', port, to, () => undefined);
  await once(socket, 'message', { signal }).finally(() => socket.close());
  return true;
}

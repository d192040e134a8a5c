/** Tries many connections between namespaces at once, and tells which of them did not go as expected. */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { setTimeout as delay, setImmediate as nextTurn } from 'node:timers/promises';
import { toIp } from '../../../src/lib/net/ip.ts';
import { pingOnce } from '../../../src/linux/icmp/ping.ts';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';
import { bind, open } from './sockets.ts';

export interface Peer {
  readonly name: string;
  readonly namespace: Namespace;
  readonly address: string;
}

/** What `serve` responds to. The same number for TCP and UDP shows if a rule confuses them. */
export const TRAFFIC = ['80/tcp', '5432/tcp', '5432/udp', 'ping'] as const;
export type Traffic = `${number}/${'tcp' | 'udp'}` | 'ping';

export interface Trial {
  readonly client: Peer;
  readonly server: Pick<Peer, 'name' | 'address'>;
  readonly traffic: Traffic;
  readonly passes: boolean;
}

/** The wait for the trials that must pass; it allows for a busy machine. */
const PASSES_MS = 10_000;
/** The further wait for those that must not. The kernel carries a packet within the call that sends it. */
const DROPPED_MS = 200;

/** The datagrams that any server has got. One that arrives is a leak, even if its reply is dropped. */
const delivered = new Set<string>();
let datagrams = 0;

/** Echoes TCP and UDP until this process ends. */
export async function serve(namespace: Namespace): Promise<void> {
  for (const port of [80, 5432]) {
    const server = createServer((socket) => socket.on('error', () => undefined).pipe(socket));
    inNamespace(namespace.netns, () => server.listen(port).unref());
    await once(server, 'listening');
  }
  await echoUdp(namespace, '0.0.0.0', 5432);
}

/** Only a socket that is bound to an address is sure to reply from it. */
export async function echoUdp(namespace: Namespace, address: string, port: number): Promise<void> {
  const udp = (await bind(namespace, address, port)).unref();
  udp.on('message', (data, sender) => {
    delivered.add(`${data}`);
    udp.send(data, sender.port, sender.address, () => undefined);
  });
}

/** One line for each trial with the wrong outcome. */
export async function surprises(trials: readonly Trial[]): Promise<readonly string[]> {
  const running = trials.map((trial) => {
    const end = new AbortController();
    return { trial, end, outcome: attempt(trial, end.signal).catch(() => false) };
  });
  const awaited = running.filter(({ trial }) => trial.passes).map(({ outcome }) => outcome);
  await Promise.race([Promise.all(awaited), delay(PASSES_MS, null, { ref: false })]);
  await delay(DROPPED_MS);
  await nextTurn();
  for (const { end } of running) end.abort();

  const lines: string[] = [];
  for (const { trial, outcome } of running) {
    const { client, server, traffic, passes } = trial;
    if ((await outcome) !== passes)
      lines.push(`${client.name} to ${server.name}, ${traffic}: ${passes ? 'dropped' : 'passed'}`);
  }
  return lines;
}

/** Every kind of traffic from a client to a server. */
export function allTraffic(client: Peer, server: Trial['server'], passes: boolean): readonly Trial[] {
  return TRAFFIC.map((traffic) => ({ client, server, traffic, passes }));
}

async function attempt({ client, server, traffic, passes }: Trial, signal: AbortSignal): Promise<boolean> {
  if (traffic === 'ping') {
    const ping = {
      source: toIp(client.address),
      to: toIp(server.address),
      length: null,
      waitMs: PASSES_MS,
      signal,
    };
    return (await inNamespace(client.namespace.netns, () => pingOnce(ping))).kind === 'answered';
  }
  const port = Number.parseInt(traffic, 10);
  if (traffic.endsWith('/tcp')) {
    const socket = open(client.namespace, server.address, port, client.address).on('error', () => undefined);
    socket.write('hello');
    await once(socket, passes ? 'data' : 'connect', { signal }).finally(() => socket.destroy());
    return true;
  }
  const socket = await bind(client.namespace, client.address, 0);
  const id = `${++datagrams}`;
  socket.send(id, port, server.address, () => undefined);
  const isEchoed = await once(socket, 'message', { signal }).then(
    () => true,
    () => false,
  );
  socket.close();
  return passes ? isEchoed : delivered.has(id);
}

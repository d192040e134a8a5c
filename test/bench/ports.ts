/**
 * Measures the CPU time of a TCP round trip through a forwarded port, against nginx as a relay on the entry. The time is that of
 * client, relay and server, which share one core, and includes the kernel's work for all hosts.
 */
import { existsSync, writeFileSync } from 'node:fs';
import { run } from '../support/command.ts';
import { NGINX } from '../support/docker/shop.ts';
import { until } from '../support/eventually.ts';
import { BlockingSocket, socketAddress } from '../support/lab/blocking-socket.ts';
import { directPaths } from '../support/lab/cluster.ts';
import { Publisher, siteWithClient } from '../support/lab/forwarded-ports.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { Lab } from '../support/lab/lab.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { processMicroseconds, threadMicroseconds } from './cpu-time.ts';
import { inTurns, type Relative, sum } from './statistics.ts';

const STREAM_MODULE = '/var/cache/tsflannel-nginx-stream/bookworm/usr/lib/nginx/modules/ngx_stream_module.so';
const ROUNDS = 101;
const ROUND_TRIPS = 300;
const CORE = '0';

/** By way: `cost` is in microseconds, and `speed` is the forwarded port's cost divided by this way's. */
export async function measurePorts(): Promise<Record<string, Relative | undefined>> {
  if (!existsSync(STREAM_MODULE))
    throw new Error(
      `${STREAM_MODULE} is missing; run ". deploy/prepare/prepare.sh && need_benchmark_programs"`,
    );
  await using lab = await Lab.createPlain();
  const site = await siteWithClient(lab);
  await using entry = await Publisher.on(await site.host('a', 11));
  await using target = await Publisher.on(await site.host('b', 12));
  await target.join((await entry.init()).token, [entry.host.address]);
  await directPaths([entry, target]);
  const ways = [
    { name: 'forwardedPort', port: 7000, via: entry, relay: null },
    { name: 'publishedPort', port: 7001, via: target, relay: null },
    { name: 'nginxInContainer', port: 7002, via: entry, relay: await entry.publish(lab, [7002]) },
    { name: 'nginxOnHost', port: 7003, via: entry, relay: entry.host },
  ];
  const server = await target.publish(
    lab,
    ways.map(({ port }) => port),
  );
  await entry.ask('portAdd', { ports: ['7000'], on: ['a'], to: ['b'] });

  const connections = [];
  for (const { port, via, relay } of ways) {
    const pids = [await startServer(server, port, ['busybox', 'nc', '-l', '-p', `${port}`, '-e', 'cat'])];
    if (relay !== null)
      pids.push(await startServer(relay, port, relayCommand(lab, target.host.address, port)));
    const socket = inNamespace(site.client.netns, () =>
      BlockingSocket.connect(socketAddress(via.host.address, port)),
    );
    connections.push({ socket, pids });
  }
  const affinity = (await run(['taskset', '-pc', `${process.pid}`])).replace(/.*: /, '').trim();
  await run(['taskset', '-pc', CORE, `${process.pid}`]);
  const costs = await inTurns(connections, ROUNDS, async ({ socket, pids }) =>
    roundTripMicroseconds(socket, pids),
  );
  await run(['taskset', '-pc', affinity, `${process.pid}`]);
  for (const { socket } of connections) socket.close();
  return Object.fromEntries(ways.map(({ name }, index) => [name, costs[index]]));
}

function relayCommand({ directory }: Lab, to: string, port: number): readonly string[] {
  const file = `${directory}/relay-${port}.conf`;
  const stream = `stream { server { listen ${port}; proxy_pass ${to}:${port}; } }`;
  writeFileSync(
    file,
    `load_module ${STREAM_MODULE}; daemon off; master_process off; pid ${file}.pid; events {} ${stream}`,
  );
  return [NGINX, '-e', 'stderr', '-c', file];
}

async function startServer(on: Namespace, port: number, argv: readonly string[]): Promise<number> {
  const { pid } = on.start(['taskset', '-c', CORE, ...argv]);
  await until(`${argv[0]} listens`, async () => (await on.run(['ss', '-ltn'])).includes(`:${port} `));
  return pid;
}

function roundTripMicroseconds(socket: BlockingSocket, pids: readonly number[]): number {
  const byte = new Uint8Array(1);
  const othersBefore = sum(pids.map(processMicroseconds));
  const before = threadMicroseconds();
  for (let done = 0; done < ROUND_TRIPS; done++) {
    socket.send(byte);
    socket.receive(byte);
  }
  const own = threadMicroseconds() - before;
  return (own + sum(pids.map(processMicroseconds)) - othersBefore) / ROUND_TRIPS;
}

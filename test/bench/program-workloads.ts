/**
 * nginx under wrk, and redis under redis-benchmark. A client keeps its connections throughout, and is stopped between
 * its turns. The server counts the requests, and reports them on a Unix socket.
 */
import { once } from 'node:events';
import { existsSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import type { Program } from '../support/command.ts';
import { until } from '../support/eventually.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { processMicroseconds } from './cpu-time.ts';
import type { Pair } from './packet-cost.ts';
import type { Turn, Workload } from './workload.ts';

/** deploy/prepare/prepare.sh unpacks Debian's packages here. */
const ROOT = '/var/cache/tsflannel-bench/bookworm';
const NGINX = '/var/cache/tsflannel-nginx/bookworm/usr/sbin/nginx';
const WRK = `${ROOT}/usr/bin/wrk`;
const REDIS = `${ROOT}/usr/bin/redis-server`;
const REDIS_BENCHMARK = `${ROOT}/usr/bin/redis-benchmark`;
const LIBRARIES = ['x86_64', 'aarch64'].map((machine) => `${ROOT}/usr/lib/${machine}-linux-gnu`).join(':');

const PAGE_BYTES = 2_000;
const TURN_MS = 20;
const ROUNDS = 150;
const WARM_UP_REQUESTS = 2_000;
const WARM_UP_MAX_MS = 60_000;

interface Programs {
  readonly server: readonly string[];
  readonly client: readonly string[];
  /** The query for the server's statistics, and the pattern of the number of requests in its response. */
  readonly statistics: readonly [query: string, pattern: RegExp];
}

/** A client with `connections` connections, which the server closes after `requests` requests each, or never. */
export function nginx(connections: number, requests?: number): Workload {
  return workload([NGINX, WRK], ({ server, via }, directory, socket) => {
    // The same container may also be measured at its own address.
    const port = via === undefined ? 80 : 81;
    const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
      (kind) => `${kind}_temp_path ${directory};`,
    );
    const configuration = `daemon off; master_process off; user root; pid ${directory}/pid; events {}
      http {
        access_log off; open_file_cache max=8; ${temporary.join(' ')}
        server { listen ${port}; root ${directory}; keepalive_requests ${requests ?? 1e9}; }
        server { listen unix:${socket}; location / { stub_status; } }
      }`;
    writeFileSync(`${directory}/nginx.conf`, configuration);
    writeFileSync(`${directory}/page`, 'x'.repeat(PAGE_BYTES));
    return {
      server: [NGINX, '-e', 'stderr', '-c', `${directory}/nginx.conf`],
      client: [WRK, '-t1', `-c${connections}`, '-d1h', `http://${via ?? server.address}:${port}/page`],
      statistics: ['GET / HTTP/1.0\r\n\r\n', /requests\s+\d+ \d+ (\d+)/],
    };
  });
}

/** GET commands without pipelining. */
export function redis(connections: number): Workload {
  return workload([REDIS, REDIS_BENCHMARK], ({ server }, directory, socket) => ({
    server: [REDIS, '--save', '', '--protected-mode', 'no', '--dir', directory, '--unixsocket', socket],
    client: [
      REDIS_BENCHMARK,
      '-h',
      server.address,
      '-c',
      `${connections}`,
      '-t',
      'get',
      '-n',
      `${1e9}`,
      '--csv',
    ],
    statistics: ['INFO stats\r\nQUIT\r\n', /total_commands_processed:(\d+)/],
  }));
}

function workload(
  programs: readonly string[],
  prepare: (pair: Pair, directory: string, socket: string) => Programs,
): Workload {
  return {
    programs,
    rounds: ROUNDS,
    async start(pair, directory) {
      const socket = `${directory}/socket`;
      const commands = prepare(pair, directory, socket);
      const server = startPinned(pair.server, commands.server);
      await until(`${programs[0]} listens`, async () => existsSync(running(server) && socket));
      // A server opens all its sockets before it responds on one.
      await countRequests(socket, commands);
      const client = startPinned(pair.client, commands.client);
      const run = runner(client, server, () => countRequests(socket, commands));
      const turn = (): Promise<Turn> => run(TURN_MS);
      await warmUp(turn, WARM_UP_REQUESTS, client);
      const close = async (): Promise<void> => {
        for (const program of [client, server]) await program.stop('SIGKILL');
      };
      return { turn, close };
    },
  };
}

/** Returns a function that lets the client run for a time, and resolves to what has happened since its last call. */
function runner(
  client: Program,
  server: Program,
  count: () => Promise<number>,
): (ms: number) => Promise<Turn> {
  let total: Turn = { requests: 0, cpuMicroseconds: 0 };
  return async (ms) => {
    const before = total;
    client.kill('SIGCONT');
    await delay(ms);
    client.kill('SIGSTOP');
    total = {
      requests: await count(),
      cpuMicroseconds: processMicroseconds(running(client).pid) + processMicroseconds(running(server).pid),
    };
    return {
      requests: total.requests - before.requests,
      cpuMicroseconds: total.cpuMicroseconds - before.cpuMicroseconds,
    };
  };
}

async function warmUp(run: () => Promise<Turn>, requests: number, client: Program): Promise<void> {
  const deadline = performance.now() + WARM_UP_MAX_MS;
  for (let done = 0; done < requests; done += (await run()).requests)
    if (performance.now() > deadline)
      throw new Error(`${client.argv.join(' ')} made only ${done} of ${requests} requests${client.tail()}`);
}

/** All programs share one core, so that the cost does not depend on where the scheduler puts them. */
function startPinned(where: Namespace, argv: readonly string[]): Program {
  return where.start(['taskset', '--cpu-list', '0', ...argv], { env: { LD_LIBRARY_PATH: LIBRARIES } });
}

function running(program: Program): Program {
  if (!program.running) throw new Error(`${program.argv.join(' ')} has ended${program.tail()}`);
  return program;
}

async function countRequests(socket: string, { statistics: [query, pattern] }: Programs): Promise<number> {
  const connection = connect(socket);
  await once(connection, 'connect');
  connection.write(query);
  const response = await text(connection);
  const count = pattern.exec(response)?.[1];
  if (count === undefined)
    throw new Error(`the server at ${socket} reported no number of requests: ${response}`);
  return Number(count);
}

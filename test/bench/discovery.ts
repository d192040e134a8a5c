/** Measures how long the discovery socket takes to list 2,000 containers of 50 hosts, each with ten labels of its own. */
import { mkdtempSync, rmSync } from 'node:fs';
import { get, type IncomingMessage } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { serveHttp } from '../../src/lib/http-server.ts';
import { toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { ApiServer } from '../../src/services/discovery/api-server.ts';
import type { Container } from '../../src/services/discovery/documents.ts';
import { type Summary, summary } from './statistics.ts';

const NETWORK = {
  id: '0123456789',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
  removingOn: [],
};

function container(place: number): Container {
  const host = place % 50;
  const labels = Array.from({ length: 10 }, (_, n) => [
    `traefik.http.routers.app-${place}.option-${n}`,
    'x'.repeat(30),
  ]);
  return {
    network: NETWORK.id,
    id: `${place}`.padStart(64, 'a'),
    name: `app-${place}`,
    address: toIp(`10.6.${host + 1}.${Math.floor(place / 50) + 2}`),
    health: null,
    ports: ['8080/tcp'],
    labels: { ...Object.fromEntries(labels), 'io.tsflannel.host': `host-${host}` },
  };
}

export async function measureDiscovery(): Promise<{
  readonly listMs: Summary | null;
  readonly bytes: number;
}> {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-bench-'));
  const socketPath = join(directory, 'docker.sock');
  const api = new ApiServer();
  api.update(
    NETWORK,
    Array.from({ length: 2_000 }, (_, place) => container(place)),
  );
  const server = await serveHttp({ path: socketPath }, (request, response) => api.handle(request, response));
  const times: number[] = [];
  let bytes = 0;
  while (times.length < 50) {
    const startMs = performance.now();
    const response = await new Promise<IncomingMessage>((resolve) =>
      get({ socketPath, path: '/containers/json' }, resolve),
    );
    bytes = (await buffer(response)).length;
    times.push(performance.now() - startMs);
  }
  await server.close();
  rmSync(directory, { recursive: true });
  return { listMs: summary(times), bytes };
}

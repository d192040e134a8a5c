/** The discovery sockets, from a list of containers to the responses and files that clients see. */
import { once } from 'node:events';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { type IncomingMessage, request } from 'node:http';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import type { NamedNetwork } from '../../../../src/cluster/state/networks/named-network.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Container } from '../../../../src/services/discovery/documents.ts';
import { claimFile } from '../../../../src/services/discovery/listening-socket.ts';
import { DiscoverySockets } from '../../../../src/services/discovery/sockets.ts';

const SHOP: NamedNetwork = {
  id: '0123456789',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
  shareLabels: ['traefik', 'caddy'],
  removingOn: [],
};
const WEB = container('web', { labels: { 'traefik.enable': 'true', 'caddy_0.tls': 'a=b' } });

let runDir: string;
let socketPath: string;
let sockets: DiscoverySockets;

beforeEach(async () => {
  runDir = mkdtempSync(join(tmpdir(), 'discovery-'));
  socketPath = join(runDir, 'docker/shop/docker.sock');
  // Docker has created these directories for a mount of the socket.
  mkdirSync(socketPath, { recursive: true, mode: 0o711 });
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  sockets = new DiscoverySockets({ runDir, informed: Promise.resolve(), onError: () => undefined });
  sockets.update([SHOP], [WEB]);
  await sockets.flush();
});

afterEach(async () => {
  // Skips the wait for further requests.
  vi.spyOn(performance, 'now').mockReturnValue(performance.now() + 1_000);
  await sockets[Symbol.asyncDispose]();
  vi.restoreAllMocks();
  vi.useRealTimers();
  rmSync(runDir, { recursive: true });
});

function container(name: string, more: Partial<Container> = {}): Container {
  const id = Buffer.from(name).toString('hex').padEnd(64, '0');
  return {
    id,
    name,
    network: SHOP.id,
    address: toIp('10.6.2.2'),
    health: null,
    labels: {},
    ports: ['80/tcp'],
    ...more,
  };
}

function open(path: string, method = 'GET'): Promise<IncomingMessage> {
  return new Promise((resolve, reject) =>
    request({ socketPath, path, method, agent: false }, resolve).on('error', reject).end(),
  );
}

async function get(path: string) {
  return JSON.parse(await text(await open(path)));
}

async function listed(filters: object = {}): Promise<string> {
  const list = await get(`/v1.24/containers/json?filters=${encodeURIComponent(JSON.stringify(filters))}`);
  return list.map(({ Names }: { Names: string[] }) => Names).join(' ');
}

const modeOf = (path: string): number => statSync(path).mode & 0o777;

describe('the API', () => {
  test('lists only the containers of its network', async () => {
    sockets.update([SHOP], [WEB, container('other', { network: 'abcdefabcd' })]);
    expect(await listed()).toBe('/web');
  });

  test('responds with 503 instead of an empty list while the cluster is unknown', async () => {
    sockets.update([SHOP], null);
    expect((await open('/containers/json')).statusCode).toBe(503);
    expect((await open('/_ping')).statusCode).toBe(200);
  });

  test('sends private fields with empty values', async () => {
    expect(await get('/containers/json')).toMatchObject([{ ImageID: '', Command: '' }]);
    expect(await get('/containers/web/json')).toMatchObject({
      Created: '1970-01-01T00:00:00Z',
      Config: { Image: '', Env: [], Tty: false },
      State: { StartedAt: '1970-01-01T00:00:00Z', Paused: false },
    });
  });

  test('finds containers and the network by the short ids that the docker command prints', async () => {
    expect(await get(`/containers/${WEB.id.slice(0, 12)}/json`)).toMatchObject({ Name: '/web' });
    expect(await get('/networks/012345678900')).toMatchObject({ Name: 'shop' });
  });

  test('accepts filters in the old and the new form', async () => {
    sockets.update([SHOP], [container('db', { labels: { 'traefik.enable': 'false' } }), WEB]);
    expect(await listed({ label: ['traefik.enable'], name: [] })).toBe('/db /web');
    expect(await listed({ label: { 'traefik.enable': true, 'caddy_0.tls=a=b': true } })).toBe('/web');
    expect(
      await listed({ name: ['^/d'], status: ['exited', 'running'], network: ['shop'], id: ['64'] }),
    ).toBe('/db');
    expect(await listed({ health: ['healthy'] })).toBe('');
  });

  test.each([
    [1, 1],
    [32, 32],
    [0, 70],
    [-1, 70],
  ])('with the limit %i lists %i of 70 containers', async (limit, length) => {
    sockets.update(
      [SHOP],
      Array.from({ length: 70 }, (_, place) => container(`c${place}`)),
    );
    expect(await get(`/v1.52/containers/json?limit=${limit}`)).toHaveLength(length);
  });

  test.each([
    ['POST', '/containers/web/stop', 403, 'read-only'],
    ['GET', '/containers/web/logs', 404, 'not found'],
    ['GET', '/containers/unknown/json', 404, 'No such container'],
    ['GET', '/networks/bridge', 404, 'network bridge not found'],
    ['GET', '/v1.23/containers/json', 400, 'version 1.23'],
    ['GET', '/v1.100/containers/json', 400, 'version 1.100'],
    ['GET', '/v2.30/containers/json', 400, 'version 2.30'],
    ['GET', '/containers/json?limit=few', 400, '"limit"'],
    ['GET', '/events?since=yesterday', 400, '"since"'],
    ['GET', '/events?until=1', 400, '"until"'],
    ['GET', '/containers/json?filters={', 400, 'filters: not JSON'],
    ['GET', '/containers/json?filters={"constructor":[]}', 400, 'invalid filter'],
    ['GET', '/containers/json?filters={"name":["(a*)*b"]}', 400, 'supports only'],
  ])("rejects %s %s with status %i in Docker's format", async (method, path, status, message) => {
    const response = await open(path, method);
    expect(response.statusCode).toBe(status);
    expect(JSON.parse(await text(response))).toEqual({ message: expect.stringContaining(message) });
  });

  test('ends a connection with pipelined requests', async () => {
    const client = connect(socketPath).on('error', () => undefined);
    client.write('GET /containers/json HTTP/1.1\r\nHost: docker\r\n\r\n'.repeat(100));
    await once(client.resume(), 'close').catch(() => undefined);
    expect(client.bytesRead).toBe(0);
    expect(await listed()).toBe('/web');
  });
});

describe('an event stream', () => {
  test('gets one event for each action in a batch of changes, and none for equal containers', async () => {
    const stream = await open('/events?filters={"type":{"container":true}}');
    const events = createInterface(stream)[Symbol.asyncIterator]();
    sockets.update([SHOP], [container('a'), container('b')]);
    sockets.update([SHOP], [container('a'), container('b', { health: 'healthy' })]);
    for (const [Action, name] of [
      ['die', 'web'],
      ['start', 'a'],
      ['health_status: healthy', 'b'],
    ]) {
      const { value = '' } = await events.next();
      expect(JSON.parse(value)).toMatchObject({ Action, Actor: { Attributes: { name } } });
    }
    stream.destroy();
  });

  test('begins with the missed changes, but without the labels of a removed prefix', async () => {
    async function firstEvent(): Promise<string> {
      const stream = await open('/events?since=1.5');
      const [line] = await once(createInterface(stream), 'line');
      stream.destroy();
      return line;
    }
    expect(await firstEvent()).toMatch(/"start".*"web"/);
    sockets.update([SHOP], [container('new')]);
    expect(await firstEvent()).toMatch(/"die".*caddy.*"web"/);
    sockets.update([{ ...SHOP, shareLabels: ['traefik'] }], [container('new')]);
    expect(await firstEvent()).not.toContain('caddy');
  });

  test('is refused when 32 are open', async () => {
    const statuses = [];
    while (statuses.length < 33) statuses.push((await open('/events')).statusCode);
    expect(statuses.slice(-2)).toEqual([200, 429]);
  });
});

describe('the socket file', () => {
  test('is open to containers only, and its directory stays while sharing is switched off and on', async () => {
    const directory = dirname(socketPath);
    const { ino } = statSync(directory);
    expect([dirname(directory), directory, socketPath].map(modeOf)).toEqual([0o700, 0o755, 0o666]);
    sockets.update([{ ...SHOP, shareLabels: [] }], []);
    await sockets.flush();
    await expect(open('/_ping')).rejects.toThrow('ENOENT');
    sockets.update([SHOP], [WEB]);
    await sockets.flush();
    expect([await listed(), statSync(directory).ino]).toEqual(['/web', ino]);
  });

  test.each([
    ['its deletion', () => rmSync(socketPath)],
    ['the deletion of its directories', () => rmSync(join(runDir, 'docker'), { recursive: true })],
    ['a change of its mode', () => chmodSync(socketPath, 0)],
  ])('is restored after %s', async (_, damage) => {
    damage();
    await vi.advanceTimersByTimeAsync(2_000);
    await vi.waitFor(() => expect(modeOf(socketPath)).toBe(0o666), 10_000);
    expect(await listed()).toBe('/web');
  });

  test('replaces a link in its place, whose target keeps its mode', async () => {
    const target = join(runDir, 'private');
    writeFileSync(target, '', { mode: 0o600 });
    rmSync(socketPath);
    symlinkSync(target, socketPath);
    await sockets.flush();
    expect([await listed(), modeOf(target)]).toEqual(['/web', 0o600]);
  });

  test('never gets its mode through a link, even one to a socket', () => {
    const link = join(runDir, 'link');
    symlinkSync(socketPath, link);
    expect(() => claimFile(link, 'socket', 0o777)).toThrow('is not a socket');
    expect(modeOf(socketPath)).toBe(0o666);
  });

  test('is reported if it cannot be created, while other networks get theirs', async () => {
    rmSync(socketPath);
    mkdirSync(join(socketPath, 'content'), { recursive: true });
    sockets.update([SHOP, { ...SHOP, id: 'abcdefabcd', name: 'blog' }], []);
    await sockets.flush();
    expect(String(sockets.error)).toContain(socketPath);
    expect(existsSync(join(runDir, 'docker/blog/docker.sock'))).toBe(true);
    rmSync(socketPath, { recursive: true });
    await sockets.flush();
    expect(sockets.error).toBe(null);
  });
});

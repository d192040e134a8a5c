/** Discovery from Docker's containers through the real state machine to the socket. */
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, statSync } from 'node:fs';
import { type IncomingMessage, request } from 'node:http';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Discovery } from '../../../src/agent/discovery.ts';
import type { Proposal } from '../../../src/cluster/state/command.ts';
import { toClusterTime } from '../../../src/cluster/state/lease.ts';
import type { NodeId } from '../../../src/cluster/state/node-id.ts';
import { type LabelGroup, selectLabels } from '../../../src/cluster/state/shared-labels.ts';
import { decodeState, encodeState, view } from '../../../src/cluster/state/state.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { parseContainer, parseInspection } from '../../../src/runtime/containers/containers.ts';
import { takeTurn } from '../../../src/services/discovery/turns.ts';
import { acquireCommand, cluster, node } from '../cluster/state/samples.ts';

const SHOP = '0123456789';
const LABELS = { 'traefik.enable': 'true', 'caddy_0.tls': 'a=b', password: 'secret' };

function group(name: string, address: string, labels: LabelGroup['labels'] = LABELS): LabelGroup {
  const container = {
    id: Buffer.from(name).toString('hex').padEnd(64, '0'),
    name,
    address: toIp(address),
    health: null,
  };
  return { network: SHOP, labels, ports: ['80/tcp'], containers: [container] };
}

/** Host 1 of two, after Docker has created the socket's directory. Host 2 has the container `far`. */
async function start() {
  const machine = cluster(2);
  const apply = (proposal: Proposal) => machine.apply({ ...proposal, time: toClusterTime(0) });
  for (const host of [1, 2]) machine.expect('acquired', acquireCommand(host));
  apply({ kind: 'raise-level', featureLevel: 8 });
  const spec = { id: SHOP, name: 'shop', range: toCidr('10.6.0.0/16'), internal: false };
  apply({ kind: 'network-create', ...spec, shareLabels: ['traefik', 'caddy'] });
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('far', '10.6.2.2')] });
  const runDir = mkdtempSync(join(tmpdir(), 'discovery-'));
  mkdirSync(join(runDir, 'docker/shop'), { recursive: true, mode: 0o711 });
  const socketPath = join(runDir, 'docker/shop/docker.sock');
  const engine = {
    state: {},
    containers: [] as object[],
    refresh: vi.fn(async () => undefined),
  };
  const [downPeers, names] = [new Set<NodeId>(), { containers: [] as object[] }];
  const withState = <T extends object>(part: T): T =>
    Object.defineProperty(part, 'state', { get: () => machine.state });
  const replica = withState({
    propose: async (one: Proposal) => ({ result: apply(one) }),
  });
  const dataPlane = Object.defineProperty({ downPeers }, 'snapshot', {
    get: () => view(machine.state, node(1)),
  });
  const host = {
    nodeId: node(1),
    replica,
    engine,
    dataPlane,
    names,
    log: { warn: vi.fn() },
  };
  const discovery = new Discovery(Object(host), runDir, Promise.resolve());
  onTestFinished(() => discovery[Symbol.asyncDispose]().then(() => rmSync(runDir, { recursive: true })));
  await discovery.follow();
  const open = (path: string, method = 'GET'): Promise<IncomingMessage> =>
    new Promise((resolve, reject) =>
      request({ socketPath, path, method, agent: false }, resolve).on('error', reject).end(),
    );
  const get = async (path: string) => JSON.parse(await text(await open(path)));
  const listed = async (filters: object = {}): Promise<string> =>
    (await get(`/v1.24/containers/json?filters=${encodeURIComponent(JSON.stringify(filters))}`))
      .map(({ Names }: { Names: string[] }) => Names)
      .join(' ');
  function run(name: string, Labels: object, keepsLabels = true): Promise<void> {
    const Id = `${names.containers.length}`.padStart(64, 'f');
    const attachments = [{ network: SHOP, addresses: [toIp(`10.6.1.${names.containers.length + 2}`)] }];
    engine.containers.unshift(
      parseInspection(parseContainer({ Id, Names: [`/${name}`] }), { Config: { Labels } }, keepsLabels),
    );
    names.containers = [...names.containers, { id: Id, isPublished: true, attachments }];
    return discovery.follow();
  }
  return { machine, engine, apply, discovery, runDir, socketPath, downPeers, open, get, listed, run };
}

test('a prefix is a whole first component, in any case and with a number', () => {
  const keys = ['Traefik.http.middlewares', 'caddy', 'caddy_12.tls', 'com.docker.compose.service'];
  const labels = Object.fromEntries(
    [...keys, 'traefikx.a', 'a.traefik', 'com.docker.compose.project.working_dir'].map((key) => [key, '']),
  );
  expect(Object.keys(selectLabels(labels, ['traefik', 'caddy']))).toEqual(keys);
});

test('the state keeps only shared labels, and loses them with their prefix, network option or host', async () => {
  const { machine, apply, run } = await start();
  await Promise.all([run('one', LABELS), run('two', LABELS)]);
  await vi.waitFor(
    () => expect(machine.state.labels.get(node(1))).toMatchObject([{ containers: { length: 2 } }]),
    10_000,
  );
  const stored = (): string => Buffer.from(encodeState(machine.state)).toString();
  expect(decodeState(encodeState(machine.state))?.labels).toEqual(machine.state.labels);
  expect(stored()).not.toContain('password');
  apply({ kind: 'network-update', id: SHOP, shareLabels: ['traefik'] });
  expect(stored()).not.toContain('caddy');
  apply({ kind: 'member-remove', nodeId: node(2), keepsLease: true });
  expect([...machine.state.labels.keys()]).toEqual([node(1)]);
  apply({ kind: 'network-update', id: SHOP, shareLabels: [] });
  expect(stored()).not.toContain('"labels"');
});

test("a host cannot share another host's address, or more than its limit", async () => {
  const { machine, apply } = await start();
  const large = group('large', '10.6.2.3', { 'traefik.a': 'é'.repeat(300_000) });
  expect(apply({ kind: 'set-labels', nodeId: node(2), groups: [large] }).kind).toBe('refused');
  const overOne = group('large', '10.6.2.3', { 'traefik.a': 'x'.repeat(33_000) });
  for (const groups of [[overOne], [group('a', '10.6.2.3'), group('b', '10.6.2.3')]])
    expect(apply({ kind: 'set-labels', nodeId: node(2), groups }).kind).toBe('refused');
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('far', '10.6.1.2')] });
  expect(machine.state.labels.size).toBe(0);
});

test('a container over a limit is left out whole and reported, and older ones stay', async () => {
  const { run, listed, discovery, machine } = await start();
  await run('large', { ...LABELS, 'traefik.auth': 'x'.repeat(33_000) });
  for (let count = 0; count < 17; count++) await run(`c${count}`, { 'traefik.a': `${count}`.padEnd(32_000) });
  expect(await listed({ name: ['large|c0|c15|c16'] })).toBe('/c0 /c15');
  expect(discovery.problems).toMatchObject([{ text: expect.stringMatching(/large.*c16/) }]);
  await vi.waitFor(() => expect(machine.state.labels.get(node(1))).toHaveLength(16), 10_000);
});

test('a container is left out from its stop signal on, so that proxies stop using it before it exits', async () => {
  const { run, listed, engine, discovery } = await start();
  await run('near', LABELS);
  const running = engine.containers;
  engine.containers = running.map((each) => ({ ...each, isStopping: true }));
  await discovery.follow();
  expect(await listed()).toBe('/far');
  engine.containers = running;
  await discovery.follow();
  expect(await listed()).toBe('/near /far');
});

test('filters work in the old and the new form, and an unreachable host is left out', async () => {
  const { run, listed, downPeers, discovery } = await start();
  await run('near', { 'traefik.enable': 'false' });
  expect(await listed({ label: ['traefik.enable'] })).toBe('/near /far');
  expect(await listed({ label: { 'traefik.enable': true, 'caddy_0.tls=a=b': true } })).toBe('/far');
  expect(await listed({ name: ['^/ne'], status: ['exited', 'running'], network: ['shop'], id: ['ff'] })).toBe(
    '/near',
  );
  expect(await listed({ health: ['healthy'] })).toBe('');
  downPeers.add(node(2));
  await discovery.follow();
  expect(await listed()).toBe('/near');
});

test('the error for malformed filters names the parameter', async () => {
  const { open } = await start();
  const { message } = JSON.parse(await text(await open('/containers/json?filters={')));
  expect(message).toBe('filters: not JSON in UTF-8');
});

test('writes, other calls and invalid filters get errors in the format of Docker', async () => {
  const { open } = await start();
  for (const [method, path, status] of [
    ['POST', '/containers/far/stop', 403],
    ['GET', '/containers/far/logs', 404],
    ['GET', '/containers/unknown/json', 404],
    ['GET', '/networks/bridge', 404],
    ['GET', '/v1.23/containers/json', 400],
    ['GET', '/v1.100/containers/json', 400],
    ['GET', '/v2.30/containers/json', 400],
    ['GET', '/containers/json?limit=few', 400],
    ['GET', '/events?since=yesterday', 400],
    ['GET', '/containers/json?filters={', 400],
    ['GET', '/containers/json?filters={"constructor":[]}', 400],
    ['GET', '/containers/json?filters={"name":["(a*)*b"]}', 400],
  ] as const) {
    const response = await open(path, method);
    expect([path, response.statusCode, JSON.parse(await text(response))]).toEqual([
      path,
      status,
      { message: expect.any(String) },
    ]);
  }
});

test('a batch of changes gives one event for each action', async () => {
  const { open, apply, discovery, run } = await start();
  const stream = await open('/events?filters={"type":{"container":true}}');
  const events = createInterface(stream)[Symbol.asyncIterator]();
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('a', '10.6.2.3'), group('b', '10.6.2.4')] });
  await discovery.follow();
  await run('near', {});
  for (const [Action, name] of [
    ['die', 'far'],
    ['start', 'a'],
    ['start', 'near'],
  ])
    expect(JSON.parse((await events.next()).value)).toMatchObject({
      Action,
      Actor: { Attributes: { name } },
    });
  stream.destroy();
});

test('a list ends at its limit', async () => {
  const { run, get } = await start();
  await run('near', {});
  for (const [limit, length] of [
    [1, 1],
    [0, 2],
    [-1, 2],
  ])
    expect(await get(`/v1.52/containers/json?limit=${limit}`)).toHaveLength(length ?? 0);
});

test('a client that reconnects learns of the changes since, but not of the labels of a removed prefix', async () => {
  const { open, apply, discovery } = await start();
  async function firstEvent(): Promise<string> {
    const stream = await open('/events?since=1.5');
    const [line] = await once(createInterface(stream), 'line');
    stream.destroy();
    return line;
  }
  expect(await firstEvent()).toMatch(/"start".*"far"/);
  apply({ kind: 'set-labels', nodeId: node(2), groups: [group('new', '10.6.2.3')] });
  await discovery.follow();
  expect(await firstEvent()).toMatch(/"die".*caddy.*"far"/);
  apply({ kind: 'network-update', id: SHOP, shareLabels: ['traefik'] });
  await discovery.follow();
  expect(await firstEvent()).not.toContain('caddy');
});

test('labels are kept only on request, and no route is lost while they are read', async () => {
  const { run, listed, engine, discovery } = await start();
  await run('near', LABELS);
  engine.containers.length = 0;
  await run('near', LABELS, false);
  expect(JSON.stringify(engine.containers)).not.toContain('secret');
  expect([await listed(), discovery.problems]).toEqual(['/near /far', []]);
  expect(engine.refresh).toHaveBeenCalled();
});

test('clients take turns, so that other work runs between any two', async () => {
  const order: string[] = [];
  const work = (): void => {
    order.push('client');
    setImmediate(() => order.push('other'));
  };
  await Promise.all([1, 2, 3].map(() => takeTurn({ destroyed: false }).then(work)));
  expect(order).toContain('other');
});

test('event streams are limited, and pipelined requests end the connection', async () => {
  const { open, socketPath, listed } = await start();
  const streams = [];
  while (streams.length < 33) streams.push((await open('/events')).statusCode);
  expect(streams.slice(-2)).toEqual([200, 429]);
  const flood = connect(socketPath).on('error', () => undefined);
  flood.write('GET /containers/json HTTP/1.1\r\nHost: docker\r\n\r\n'.repeat(100));
  await once(flood.resume(), 'close').catch(() => undefined);
  expect(await listed()).toBe('/far');
});

test('the directory gets its modes, and stays while sharing is switched off and on', async () => {
  const { runDir, socketPath, apply, discovery, open, listed } = await start();
  const directory = join(runDir, 'docker/shop');
  const { ino } = statSync(directory);
  expect([join(runDir, 'docker'), directory, socketPath].map((path) => statSync(path).mode & 0o777)).toEqual([
    0o700, 0o755, 0o666,
  ]);
  apply({ kind: 'network-update', id: SHOP, shareLabels: [] });
  await discovery.follow();
  await expect(open('/_ping')).rejects.toThrow('ENOENT');
  apply({ kind: 'network-update', id: SHOP, shareLabels: ['traefik'] });
  await discovery.follow();
  expect([await listed(), statSync(directory).ino]).toEqual(['', ino]);
});

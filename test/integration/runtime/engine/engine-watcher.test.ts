/** The watcher against a fake engine on a real socket, in fake time. */
import { rmSync, writeFileSync } from 'node:fs';
import type { ServerResponse } from 'node:http';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { EngineWatcher } from '../../../../src/runtime/engine/engine-watcher.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { FakeEngine, PODMAN_VERSION } from '../../../support/fakes/fake-engine.ts';

const SHOP = { Id: 'id-of-shop', Name: 'shop', Driver: 'bridge' };

let engine: FakeEngine;
let watcher: EngineWatcher;
let changes: number;
let logged: () => readonly string[];

beforeEach(async () => {
  engine = await FakeEngine.start();
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
});
afterEach(async () => {
  await watcher[Symbol.asyncDispose]();
  vi.useRealTimers();
  await engine[Symbol.asyncDispose]();
});

function startWatcher(hasForwardedPorts = false): void {
  const { log, events } = recordingLog();
  [changes, logged] = [0, () => events.map(({ event }) => event)];
  watcher = new EngineWatcher({
    socket: () => ({ path: engine.socket }),
    log,
    onChange: () => void changes++,
    isRunning: async () => engine.isListening,
    inspectsPublishers: () => hasForwardedPorts,
  });
}

/**
 * Lets 10 ms pass with each turn of the event loop until the condition holds. Both ends of the socket are in this process,
 * so a request takes a few turns, however busy the machine is.
 */
async function until(condition: () => boolean): Promise<void> {
  while (!condition()) {
    await new Promise(setImmediate);
    vi.advanceTimersByTime(10);
  }
}

/** Lets ten seconds pass. The clock stands still while the watcher has no timer, because it is reading files then. */
async function idle(): Promise<void> {
  for (let step = 0; step < 100; step++) {
    do await new Promise(setImmediate);
    while (vi.getTimerCount() === 0);
    vi.advanceTimersByTime(100);
  }
}

const reads = (end: string): number => engine.requests.filter(({ path }) => path.endsWith(end)).length;
const names = () => watcher.state?.networks.map(({ name }) => name);
const aliases = () => watcher.containers.map(({ endpoints }) => endpoints.flatMap((each) => each.aliases));
const found = () => until(() => watcher.state !== null);
const lost = () => until(() => watcher.state === null);

/** The clock stands still, so no timeout can be the cause. */
async function lostAtOnce(): Promise<void> {
  while (watcher.state !== null) await new Promise(setImmediate);
}

test('the watcher detects a Docker that starts later, its changes, its stop and its restart', async () => {
  await engine.stop();
  startWatcher();
  await idle();
  expect(watcher.state).toBe(null);
  await engine.listen();
  await found();
  expect(names()).toEqual([]);

  engine.networks.push(SHOP);
  engine.emit({ Type: 'network', Action: 'create' });
  await until(() => names()?.includes('shop') === true);

  await engine.stop();
  await lost();
  await engine.listen();
  await found();
  // The first change is the finding that no engine runs.
  expect(changes).toBe(5);
  // An agent that stops does not log the end of an engine that runs on.
  await watcher[Symbol.asyncDispose]();
  expect(logged()).toEqual(['engine-found', 'engine-ended', 'engine-found']);
});

describe("after a container's event, the networks", () => {
  async function start(name: string, network: string): Promise<void> {
    engine.containers = [...engine.containers, { Id: name, Names: [`/${name}`], networks: [network] }];
    engine.emit({ Type: 'container', Action: 'start', Actor: { ID: name } });
    await until(() => watcher.state?.networks.some(({ containers }) => containers.includes(name)) === true);
  }

  beforeEach(async () => {
    engine.networks = [SHOP];
    startWatcher();
    await found();
  });

  test('are listed again only once their listing is half a minute old', async () => {
    await start('web', SHOP.Id);
    expect(reads('/networks')).toBe(1);
    for (let tens = 0; tens < 3; tens++) await idle();
    await start('db', SHOP.Id);
    expect(reads('/networks')).toBe(2);
  });

  test("are listed again if the container's network is new, although its event has not arrived", async () => {
    engine.networks = [SHOP, { ...SHOP, Id: 'id-of-wiki', Name: 'wiki' }];
    await start('web', 'id-of-wiki');
    expect(names()).toEqual(['shop', 'wiki']);
  });

  test("are listed again if a network's event has arrived during a read", async () => {
    const release = engine.hold('/containers/json');
    engine.emit({ Type: 'container', Action: 'die', Actor: { ID: 'web' } });
    await until(() => reads('/containers/json?all=1') === 2);
    engine.networks = [];
    engine.emit({ Type: 'network', Action: 'destroy', Actor: { ID: SHOP.Id } });
    release();
    await until(() => names()?.length === 0);
    expect(reads('/containers/json?all=1')).toBe(3);
  });
});

test('a mark tells a Docker that starts after it from one that has started before, even unnoticed', async () => {
  await engine.stop();
  startWatcher();
  await idle();
  await engine.listen();
  const mark = await watcher.markStart();
  await found();
  await engine.stop();
  await lost();
  expect(mark.hasStartedSince).toBe(false);
  await engine.listen();
  await found();
  expect(mark.hasStartedSince).toBe(true);
});

test('the watcher sends no requests while idle, and reads once per event burst on the same connection', async () => {
  startWatcher();
  await found();
  await idle();
  expect(reads('/networks')).toBe(1);
  for (let i = 0; i < 100; i++) engine.emit({ Type: 'network', Action: 'connect', Actor: { ID: `${i}` } });
  await idle();
  expect([reads('/networks'), changes, engine.connections]).toEqual([2, 1, 2]);
});

describe('a socket-activated Docker', () => {
  const started = (pid: number): void => writeFileSync(join(engine.directory, 'docker.pid'), `${pid}`);

  test('is not contacted while it stops', async () => {
    started(process.pid);
    startWatcher();
    await found();
    expect(engine.connections).toBe(2);

    engine.hangUp();
    await lost();
    await idle();
    rmSync(join(engine.directory, 'docker.pid'));
    await idle();
    expect([engine.connections, logged()]).toEqual([2, ['engine-found', 'engine-ended']]);

    started(process.ppid);
    await found();
    expect(engine.connections).toBe(4);
  });

  test('is reported if it keeps running long after it has closed the connection, until it ends', async () => {
    started(process.pid);
    startWatcher();
    await found();
    engine.hangUp();
    await lost();
    await idle();
    expect(watcher.failure).toBe(null);
    vi.advanceTimersByTime(120_000);
    await idle();
    expect([watcher.failure, engine.connections]).toEqual([expect.stringContaining('keeps running'), 2]);
    rmSync(join(engine.directory, 'docker.pid'));
    await until(() => watcher.failure === null);
  });

  test('is not reconnected to after it closes the idle connection, even if events continue', async () => {
    started(process.pid);
    startWatcher();
    await found();
    engine.closeIdle();
    engine.emit({ Type: 'container', Action: 'die' });
    await lost();
    await idle();
    expect(engine.connections).toBe(2);
  });
});

test('Docker counts as stopped when its event stream ends, even with a request pending', async () => {
  startWatcher();
  await found();
  engine.hold('/networks');
  engine.emit({ Type: 'network', Action: 'create' });
  await until(() => reads('/networks') > 1);
  engine.endEvents();
  await lost();
  expect(watcher.failure).toBe(null);
});

test('Docker counts as unavailable while its responses are invalid, and recovers on the same connection', async () => {
  engine.info = { FirewallBackend: 7 };
  startWatcher();
  await until(() => watcher.failure !== null);
  expect(watcher.failure).toContain('cannot parse its response to /info');
  expect([watcher.state, logged()]).toEqual([null, ['engine-unreadable']]);
  engine.info = {};
  engine.emit({ Type: 'daemon', Action: 'reload' });
  await found();
  expect([watcher.failure, engine.connections]).toEqual([null, 2]);
});

test('a container whose details are too large loses only its aliases, until they can be read', async () => {
  engine.networks.push({ ...SHOP, Name: 'tsflannel' });
  for (const Id of ['odd', 'web'])
    engine.containers.push({ Id, Names: [`/${Id}`], networks: [SHOP.Id], aliases: [`alias-${Id}`] });
  engine.answers.set('/containers/odd/json', (response) => void response.end(Buffer.alloc(20 << 20)));
  startWatcher();
  await found();
  expect(aliases()).toEqual([[], ['alias-web']]);
  expect(watcher.state?.unreadable).toMatchObject([
    { name: 'odd', reason: expect.stringContaining('16 MiB') },
  ]);
  engine.answers.clear();
  await until(() => watcher.state?.unreadable.length === 0);
  expect(aliases()).toEqual([['alias-odd'], ['alias-web']]);
});

describe('a container on the network', () => {
  const WEB = { Id: 'web', Names: ['/web'], networks: [SHOP.Id], address: '10.5.1.2', aliases: ['blue'] };
  const addresses = () =>
    watcher.containers.flatMap(({ endpoints }) => endpoints.flatMap((each) => each.addresses));
  const onNetwork = (Action: string) => ({
    Type: 'network',
    Action,
    Actor: { ID: SHOP.Id, Attributes: { container: 'web' } },
  });
  const die = { Type: 'container', Action: 'die', Actor: { ID: 'web' } };
  const kill = { Type: 'container', Action: 'kill', Actor: { ID: 'web', Attributes: { signal: '15' } } };
  const isStopping = (): boolean => watcher.containers[0]?.isStopping === true;

  beforeEach(async () => {
    engine.networks.push({ ...SHOP, Name: 'tsflannel' });
    engine.containers.push(WEB);
    startWatcher();
    await found();
  });

  test('is inspected again after its own events only, even if the list shows no change', async () => {
    engine.containers = [{ ...WEB, aliases: ['green'] }];
    engine.emit({ Type: 'network', Action: 'create' });
    await idle();
    expect(aliases()).toEqual([['blue']]);
    engine.emit(onNetwork('connect'));
    await until(() => aliases()[0]?.[0] === 'green');
  });

  test.each([die, onNetwork('disconnect')])(
    'loses its address on the event $Action, before Docker is queried',
    async (event) => {
      const answer = engine.hold('/networks');
      engine.emit({ Type: 'network', Action: 'create' });
      await until(() => reads('/networks') > 1);
      engine.containers = [{ ...WEB, running: false }];
      engine.emit(event);
      await until(() => addresses().length === 0);
      expect(watcher.isCurrent).toBe(false);
      // The read that was under way still lists the address.
      answer();
      await until(() => watcher.isCurrent || addresses().length > 0);
      expect(addresses()).toEqual([]);
    },
  );

  test('has its sidecars inspected, which name it by its id', async () => {
    engine.containers.push({ Id: 'app', Names: ['/app'], networks: [], NetworkMode: 'container:/web' });
    await watcher.refresh();
    expect(watcher.containers[1]).toMatchObject({ networkOwner: 'web', details: { isHealthy: true } });
  });

  test('keeps its identity while it does not change, and so does the list', async () => {
    const before = watcher.containers;
    engine.networks.push({ ...SHOP, Id: 'other' });
    engine.emit(onNetwork('connect'));
    await until(() => names()?.length === 2);
    expect(watcher.containers).toBe(before);
    engine.containers.push({ Id: 'job', Names: ['/job'], networks: [] });
    await watcher.refresh();
    expect(watcher.containers[0]).toBe(before[0]);
  });

  test('sees one change for a burst of exits, and one for a prune', async () => {
    const ids = Array.from({ length: 100 }, (_, place) => `job-${place}`);
    engine.containers.push(...ids.map((Id) => ({ Id, Names: [`/${Id}`], networks: [] })));
    await watcher.refresh();
    changes = 0;
    engine.containers = [WEB];
    for (const Action of ['die', 'destroy']) {
      for (const ID of ids) engine.emit({ Type: 'container', Action, Actor: { ID } });
    }
    await until(() => watcher.containers.length === 1);
    expect(changes).toBe(2);
  });

  test('is followed to its end after Docker has closed its API', async () => {
    engine.closeIdle();
    await until(() => watcher.client === null);
    vi.advanceTimersByTime(30_000);
    engine.emit(kill);
    await until(() => isStopping() || watcher.state === null);
    expect([isStopping(), watcher.isCurrent]).toEqual([true, true]);
    engine.emit(die);
    await lostAtOnce();
    expect(engine.connections).toBe(2);
  });

  test('is not waited for once a reload has switched live-restore on', async () => {
    engine.info = { LiveRestoreEnabled: true };
    engine.emit({ Type: 'daemon', Action: 'reload' });
    await until(() => watcher.state?.hasLiveRestore === true);
    engine.closeIdle();
    await lostAtOnce();
  });

  test.each([
    { past: [die, kill], expected: true },
    { past: [kill, die], expected: false },
  ])(
    'is stopping for a new agent if its last past event is the signal: $expected',
    async ({ past, expected }) => {
      await watcher[Symbol.asyncDispose]();
      const lines = past.map((event) => `${JSON.stringify({ ...event, timeNano: 1e9 })}\n`);
      engine.answers.set('/events', (response) => void response.write(lines.join('')));
      startWatcher();
      await found();
      expect([isStopping(), addresses()]).toEqual([expected, [WEB.address]]);
      expect(engine.requests.findLast(({ path }) => path.includes('/events'))?.path).toMatch(/&since=\d+$/);
    },
  );

  test.each([
    ['5', { State: 'stopping' }],
    ['6', { State: 'running', Status: 'Stopping' }],
  ])(
    'is polled for a stop in Podman %s only if it is a replica, and keeps its address then',
    async (_, stopping) => {
      await watcher[Symbol.asyncDispose]();
      engine.version = PODMAN_VERSION;
      startWatcher();
      await found();
      await idle();
      expect(engine.requests.filter(({ path }) => path.includes('stopping'))).toEqual([]);
      const replica = { ...WEB, Labels: { 'io.tsflannel.service': 'backend' } };
      engine.containers = [replica];
      await watcher.refresh();
      engine.containers = [{ ...replica, ...stopping }];
      await idle();
      expect([isStopping(), addresses()]).toEqual([true, [WEB.address]]);
    },
  );

  test('is polled for a stop in Podman if it publishes a port while ports are forwarded', async () => {
    await watcher[Symbol.asyncDispose]();
    engine.version = PODMAN_VERSION;
    engine.containers = [{ ...WEB, Ports: [{ Type: 'tcp', PrivatePort: 80, PublicPort: 80 }] }];
    startWatcher(true);
    await found();
    await idle();
    expect(engine.requests.some(({ path }) => path.includes('stopping'))).toBe(true);
  });

  test('stays stopped although the list of Docker 20.10 lags behind', async () => {
    const listed = [
      {
        Id: 'web',
        State: 'running',
        NetworkSettings: { Networks: { tsflannel: { NetworkID: SHOP.Id, IPAddress: WEB.address } } },
      },
    ];
    engine.answers.set('/containers/json', (response) => void response.end(JSON.stringify(listed)));
    engine.containers = [{ ...WEB, running: false }];
    engine.emit(die);
    await idle();
    expect([watcher.isCurrent, watcher.containers[0]?.state, addresses()]).toEqual([true, 'stopped', []]);
  });
});

describe('a container whose inspection hangs', () => {
  const WEB = { Id: 'web', Names: ['/web'], networks: [SHOP.Id], address: '10.5.1.2', aliases: ['blue'] };
  const aliasesOf = (name: string) =>
    watcher.containers.find((each) => each.name === name)?.endpoints[0]?.aliases ?? [];
  const emit = (Action: string, ID: string): void =>
    engine.emit({ Type: 'container', Action, Actor: { ID } });

  function create(Id: string): void {
    engine.containers.unshift({ ...WEB, Id, Names: [`/${Id}`], running: false });
    emit('create', Id);
  }

  async function startWeb(): Promise<void> {
    engine.containers.push(WEB);
    emit('start', 'web');
    await until(() => aliasesOf('web').length > 0);
  }

  beforeEach(async () => {
    engine.networks.push({ ...SHOP, Options: { 'com.docker.network.bridge.name': 'tsfl-0123456789' } });
    startWatcher();
    await found();
  });

  test('holds up no other, gets one request, and is named until Docker responds', async () => {
    const answer = engine.hold('/containers/stuck/json');
    create('stuck');
    await until(() => reads('/stuck/json') > 0);
    await startWeb();
    await until(() => watcher.isCurrent);
    expect([watcher.state?.stuck, watcher.failure, reads('/stuck/json')]).toEqual([['stuck'], null, 1]);
    answer();
    await until(() => watcher.state?.stuck === undefined);
    expect([aliasesOf('stuck'), logged()]).toEqual([['blue'], ['engine-found']]);
  });

  test('does not make a running container wait for each of many like it', async () => {
    const ids = Array.from({ length: 30 }, (_, place) => `${place}-stuck`);
    for (const id of ids) {
      engine.hold(`/containers/${id}/json`);
      create(id);
    }
    await until(() => reads('-stuck/json') > 0);
    await startWeb();
    expect(reads('-stuck/json')).toBeLessThan(5);
    await until(() => watcher.state?.stuck?.length === ids.length);
  });

  test('does not make a new container wait for each of many stops that hang', async () => {
    const ids = Array.from({ length: 30 }, (_, place) => `${place}-stuck`);
    engine.containers = ids.map((Id) => ({ ...WEB, Id, Names: [`/${Id}`] }));
    await watcher.refresh();
    for (const id of ids) {
      engine.hold(`/containers/${id}/json`);
      emit('kill', id);
    }
    await startWeb();
    expect(reads('-stuck/json') - ids.length).toBeLessThan(5);
  });

  test('is named even if its start has sent no event', async () => {
    create('stuck');
    await until(() => aliasesOf('stuck').length > 0);
    engine.hold('/containers/stuck/json');
    await until(() => watcher.state?.stuck !== undefined);
    expect(watcher.state?.stuck).toEqual(['stuck']);
  });

  test.each([
    ['health_status', [WEB.address]],
    ['die', []],
  ])('keeps its aliases after the event %s, and has the addresses %j', async (action, addresses) => {
    await startWeb();
    engine.hold('/containers/web/json');
    emit(action, 'web');
    await until(() => watcher.state?.stuck !== undefined);
    expect(watcher.containers[0]?.endpoints).toMatchObject([{ aliases: ['blue'], addresses }]);
  });

  test('is inspected again if it has changed before the response', async () => {
    await startWeb();
    const held: ServerResponse[] = [];
    engine.answers.set('/containers/web/json', (response) => void held.push(response));
    emit('health_status', 'web');
    await until(() => watcher.state?.stuck !== undefined);
    engine.answers.clear();
    engine.containers = [{ ...WEB, aliases: ['green'] }];
    emit('rename', 'web');
    await idle();
    held[0]?.end('{}');
    await until(() => watcher.state?.stuck === undefined);
    expect(aliasesOf('web')).toEqual(['green']);
  });
});

test('a change that hangs holds up no read, and fails in the end', async () => {
  startWatcher();
  await found();
  engine.hold('/networks/create');
  let failure = '';
  watcher.client?.post('/networks/create', {}).catch((error) => {
    failure = error.message;
  });
  engine.networks.push(SHOP);
  engine.emit({ Type: 'network', Action: 'create' });
  await until(() => names()?.length === 1 && failure !== '');
  expect(failure).toBe('POST /networks/create: no response within 30 s');
});

describe('a slow Docker daemon', () => {
  test.each(['/version', '/info'])(
    'gets minutes for its first %s, because it is still starting containers',
    async (path) => {
      const answer = engine.hold(path);
      startWatcher();
      await until(() => reads(path) > 0);
      vi.advanceTimersByTime(240_000);
      expect([watcher.failure, logged()]).toEqual([null, []]);
      vi.advanceTimersByTime(60_000);
      expect(watcher.failure).toBe('no response within 300 s');
      answer();
      await found();
      expect([watcher.failure, engine.connections]).toEqual([null, 2]);
    },
  );

  test('is reported as a problem until it responds, and its last known state is kept', async () => {
    engine.networks.push(SHOP);
    startWatcher();
    await found();
    const answer = engine.hold('/networks');
    // Without any event there is a reading each minute, which keeps the engine from closing the connection.
    await until(() => reads('/networks') > 1);
    vi.advanceTimersByTime(10_000);
    expect([watcher.failure, names()]).toEqual(['no response within 10 s', ['shop']]);
    answer();
    await until(() => watcher.failure === null);
    expect(engine.connections).toBe(2);
  });
});

test('connects to Podman again after its API service has stopped, and asks for its own event names', async () => {
  engine.version = PODMAN_VERSION;
  startWatcher();
  await found();
  engine.hangUp();
  await lost();
  await found();
  expect(watcher.runtime.name).toBe('Podman');
  expect(engine.requests.filter(({ path }) => /events.*died/.test(path))).toHaveLength(2);
});

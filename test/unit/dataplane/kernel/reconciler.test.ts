import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { FlannelTakeover } from '../../../../src/dataplane/kernel/flannel-takeover.ts';
import { Reconciler } from '../../../../src/dataplane/kernel/reconciler.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED, type Route } from '../../../../src/linux/desired-state.ts';
import { type ActualRoute, KernelError, type KernelEvent } from '../../../../src/linux/kernel.ts';
import { isOurRoute } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import {
  foreignRoute,
  installed,
  mac,
  NODE_ID,
  route,
  unreachable,
  vxlanDevice,
} from '../../../support/samples/kernel.ts';

function direct(third: number, via = `10.99.1.${third}`): Route {
  return route(`10.5.${third}.0/24`, via);
}

const desired: DesiredState = { ...NOTHING_DESIRED, routes: [direct(12), direct(13)] };

function routeEvent(dst: string, protocol = 139): KernelEvent {
  return { kind: 'route', table: 254, protocol, dst: toCidr(dst) };
}

let kernel: FakeKernel;
let reconciler: Reconciler;

const ours = (): readonly string[] => kernel.routes.filter(isOurRoute).map(({ dst }) => dst);

/** Removes a tsflannel route as another program would, with its event. */
function lose(dst: string): void {
  kernel.routes = kernel.routes.filter((route) => route.dst !== dst || !isOurRoute(route));
  kernel.emit(routeEvent(dst));
}

beforeEach(() => {
  vi.useFakeTimers();
  kernel = new FakeKernel();
  reconciler = new Reconciler({ kernel, nodeId: NODE_ID });
});

afterEach(async () => {
  await reconciler.close();
  vi.useRealTimers();
});

async function settled(state: DesiredState = desired): Promise<void> {
  reconciler.setDesired(state);
  await vi.advanceTimersByTimeAsync(10);
  kernel.applied.length = 0;
  kernel.reads = 0;
}

describe('the reconciler without a desired state', () => {
  test('neither reads nor writes the kernel, whatever events arrive', async () => {
    kernel.emit({ kind: 'overflow' });
    await vi.advanceTimersByTimeAsync(120_000);
    expect([kernel.reads, kernel.applied]).toEqual([0, []]);
    expect(reconciler.stats).toMatchObject({ desired: 0, installed: 0, lastSyncAt: null });
  });
});

describe('the reconciler with a desired state', () => {
  test('treats its own route that a kernel dump omitted as neither foreign nor repaired', async () => {
    await settled();
    const read = kernel.read.bind(kernel);
    kernel.read = async () => {
      const { routes, ...others } = await read();
      return { ...others, routes: routes.filter(({ dst }) => dst !== '10.5.12.0/24') };
    };
    await reconciler.sync();
    expect(reconciler.stats).toMatchObject({ installed: 2, repaired: 0, foreign: [], problems: [] });
  });

  test('reports that it is synced once every operation was attempted', async () => {
    reconciler.setDesired(desired);
    expect(reconciler.stats).toMatchObject({ desired: 2, installed: 0 });
    await vi.advanceTimersByTimeAsync(10);
    await reconciler.synced;
    expect(ours()).toEqual(['10.5.12.0/24', '10.5.13.0/24']);
    expect(reconciler.stats).toMatchObject({
      desired: 2,
      installed: 2,
      repaired: 0,
      foreign: [],
      problems: [],
    });
    expect(reconciler.isInstalled(toCidr('10.5.12.0/24'))).toBe(true);
    expect(reconciler.isInstalled(toCidr('10.5.14.0/24'))).toBe(false);
  });

  test('applies only the last of many simultaneous updates, in one pass', async () => {
    for (let third = 20; third < 60; third++)
      reconciler.setDesired({ ...NOTHING_DESIRED, routes: [direct(third)] });
    await vi.advanceTimersByTimeAsync(10);
    expect(ours()).toEqual(['10.5.59.0/24']);
    expect(kernel.reads).toBe(1);
  });

  test('does no work for an unchanged state', async () => {
    await settled();
    reconciler.setDesired(structuredClone(desired));
    await vi.advanceTimersByTimeAsync(1_000);
    expect(kernel.reads).toBe(0);
  });

  test.each<[string, Partial<DesiredState>]>([
    ['an FDB entry', { fdb: [{ iface: 'flannel.1', mac: mac(12), dst: toIp('10.99.1.22') }] }],
    ['a neighbour', { neighbours: [{ iface: 'flannel.1', ip: toIp('10.5.12.0'), mac: mac(22) }] }],
  ])('applies a state in which only %s has changed', async (_, change) => {
    const before: DesiredState = {
      ...desired,
      devices: [vxlanDevice()],
      fdb: [{ iface: 'flannel.1', mac: mac(12), dst: toIp('10.99.1.12') }],
      neighbours: [{ iface: 'flannel.1', ip: toIp('10.5.12.0'), mac: mac(12) }],
    };
    await settled(before);
    await settled({ ...before, ...change });
    expect(await kernel.read()).toMatchObject(change);
  });

  test('restores a deleted route after one event, and counts the repair', async () => {
    await settled();
    lose('10.5.12.0/24');
    await vi.advanceTimersByTimeAsync(5);
    expect(ours()).toHaveLength(2);
    expect(reconciler.stats.repaired).toBe(1);
  });

  test('runs one pass for a burst of events, and one more for events during a pass', async () => {
    await settled();
    for (let i = 0; i < 1000; i++) kernel.emit({ kind: 'link', vxlan: false, iface: 'eth0' });
    await vi.advanceTimersByTimeAsync(5);
    expect(kernel.reads).toBe(1);
    const { read } = kernel;
    kernel.read = async () => {
      kernel.read = read;
      const state = await read.call(kernel);
      lose('10.5.13.0/24');
      return state;
    };
    kernel.emit({ kind: 'overflow' });
    await vi.advanceTimersByTimeAsync(10);
    expect(ours()).toHaveLength(2);
  });

  const beside = Array.from({ length: 300 }, (_, i) => `10.${i % 100}.${Math.floor(i / 100)}.0/24`);
  test.each([
    [
      ['10.5.1.0/24', '10.5.0.0/16', '10.6.1.0/24', 'fd00:5:1::/64', 'fd00:5::/32'],
      ['10.5.0.0/16', '10.6.1.0/24', 'fd00:5::/32'],
    ],
    [[...beside, ...beside], beside],
  ])(
    'subscribes to events only for networks that no other network contains (%#)',
    (destinations, networks) => {
      const watch = vi.spyOn(kernel, 'watchNetworks');
      reconciler.setDesired({ ...NOTHING_DESIRED, routes: destinations.map((dst) => route(dst)) });
      expect(watch).toHaveBeenCalledWith('reconciler', networks);
    },
  );

  test('does no work for irrelevant events', async () => {
    await settled();
    kernel.emit({ kind: 'neighbour', iface: 'eth0' });
    kernel.emit(routeEvent('192.0.2.0/24', 4));
    kernel.emit({ ...routeEvent('10.5.12.0/24', 4), table: 100 } as KernelEvent);
    await vi.advanceTimersByTimeAsync(1_000);
    expect(kernel.reads).toBe(0);
  });

  test.each<KernelEvent>([
    { kind: 'overflow' },
    { kind: 'rule' },
    { kind: 'link', vxlan: false, iface: null },
    { kind: 'address', iface: 'eth0' },
    routeEvent('10.5.0.0/16', 4),
    routeEvent('10.5.12.0/24', 4),
  ])('reads the kernel again after the event %o', async (event) => {
    await settled();
    kernel.emit(event);
    await vi.advanceTimersByTimeAsync(5);
    expect(kernel.reads).toBe(1);
  });

  test('finds changes that raised no event at the periodic resync', async () => {
    await settled();
    kernel.routes = kernel.routes.filter((route) => !isOurRoute(route));
    await vi.advanceTimersByTimeAsync(31_000);
    expect(kernel.applied).toHaveLength(2);
  });
});

describe('when the kernel returns errors', () => {
  test('a failed operation is reported and retried with back-off, and the others proceed', async () => {
    await settled({ ...NOTHING_DESIRED, routes: [direct(12), direct(14, '192.0.2.7'), direct(13)] });
    expect(ours()).toEqual(['10.5.12.0/24', '10.5.13.0/24']);
    expect(reconciler.stats).toMatchObject({ desired: 3, installed: 2 });
    expect(reconciler.stats.problems).toMatchObject([
      { code: 'kernel-refuses', text: expect.stringContaining('10.5.14.0/24 via 192.0.2.7') },
    ]);
    await vi.advanceTimersByTimeAsync(60_000);
    // 0.1 + 0.2 + 0.4 ... up to 30 s.
    expect(kernel.applied.length).toBeGreaterThanOrEqual(8);
    expect(kernel.applied.length).toBeLessThanOrEqual(12);
    expect(kernel.applied.every((op) => op.kind === 'route-add' && op.route.dst === '10.5.14.0/24')).toBe(
      true,
    );
    kernel.addAddress('eth0', toIp('192.0.2.1'), 24);
    kernel.emit({ kind: 'address', iface: 'eth0' });
    await vi.advanceTimersByTimeAsync(5);
    expect(reconciler.stats).toMatchObject({ installed: 3, problems: [], repaired: 0 });
  });

  /** Lets the kernel refuse all routes for an hour, and accept them afterwards. */
  async function longOutage(): Promise<void> {
    kernel.failNext('route-add', Number.POSITIVE_INFINITY);
    await settled();
    await vi.advanceTimersByTimeAsync(3_600_000);
    expect(ours()).toEqual([]);
    kernel.failNext('route-add', 0);
  }

  test('the next retry comes within 30 seconds, however long the errors have lasted', async () => {
    await longOutage();
    await vi.advanceTimersByTimeAsync(30_000);
    expect(ours()).toHaveLength(2);
  });

  test('a successful pass resets the back-off', async () => {
    await longOutage();
    await reconciler.sync();
    kernel.failNext('route-add');
    lose('10.5.12.0/24');
    await vi.advanceTimersByTimeAsync(10_000);
    expect(ours()).toHaveLength(2);
  });

  test('a new desired state resets the back-off', async () => {
    await longOutage();
    kernel.failNext('route-add');
    await settled({ ...NOTHING_DESIRED, routes: [direct(14)] });
    await vi.advanceTimersByTimeAsync(1_000);
    expect(ours()).toEqual(['10.5.14.0/24']);
  });

  test('hundreds of failed operations are reported as one problem', async () => {
    const routes = Array.from({ length: 200 }, (_, third) => direct(third, '192.0.2.7'));
    await settled({ ...NOTHING_DESIRED, routes });
    expect(reconciler.stats.problems).toHaveLength(1);
    expect(reconciler.stats.problems[0]?.text).toContain('and 199 more');
  });

  test('a failed read is retried, and nothing is written', async () => {
    kernel.failNext('read', 2);
    await settled();
    expect(reconciler.stats.problems).toMatchObject([{ code: 'kernel-unreachable' }]);
    expect(ours()).toEqual([]);
    await vi.advanceTimersByTimeAsync(1_000);
    expect(ours()).toHaveLength(2);
    expect(reconciler.stats.problems).toEqual([]);
  });
});

describe('the reconciler and foreign objects', () => {
  test('a foreign device with the same name is reported and left alone, and direct routes still work', async () => {
    kernel.addVxlan(vxlanDevice({ mac: mac(99), learning: true }), null);
    const before = kernel.links;
    await settled({ ...desired, devices: [vxlanDevice()] });
    expect(kernel.links).toBe(before);
    expect(reconciler.stats.problems).toMatchObject([{ code: 'device-conflict' }]);
    expect(reconciler.stats.installed).toBe(2);
  });

  test("a foreign route that overrides tsflannel's is counted", async () => {
    kernel.addRoute(foreignRoute('10.5.12.0/24'));
    await settled();
    expect(reconciler.stats).toMatchObject({ desired: 2, installed: 2, foreign: ['10.5.12.0/24'] });
  });

  test('the broadcast route of Linux before 5.14 does not override a pool of service addresses', async () => {
    const pool = { ...route('10.6.0.0/24'), via: null, iface: 'lo' };
    kernel.addRoute(foreignRoute('10.6.0.0/32', { type: 'other' }));
    await settled({ ...desired, routes: [pool] });
    expect(reconciler.stats).toMatchObject({ installed: 1, foreign: [] });
    kernel.addRoute(foreignRoute('10.6.0.0/25'));
    await vi.advanceTimersByTimeAsync(120_000);
    expect(reconciler.stats.foreign).toHaveLength(1);
  });

  test("a foreign route does not hide that tsflannel's route is missing", async () => {
    kernel.addRoute(foreignRoute('10.5.12.0/24'));
    await settled();
    kernel.routes = kernel.routes.filter(({ dst, protocol }) => protocol === 4 || dst === direct(12).dst);
    kernel.failNext('route-add', Number.POSITIVE_INFINITY);
    await reconciler.sync();
    expect(reconciler.stats).toMatchObject({
      desired: 2,
      installed: 1,
      missing: 1,
      foreign: ['10.5.12.0/24'],
    });
  });

  test("a foreign route with the same destination and metric blocks tsflannel's, and is reported", async () => {
    kernel.routes = [...kernel.routes, foreignRoute('10.5.12.0/24', { metric: 6473 })];
    await settled();
    expect(reconciler.stats).toMatchObject({ desired: 2, installed: 1, foreign: ['10.5.12.0/24'] });
    expect(reconciler.stats.problems).toMatchObject([{ code: 'route-conflict' }]);
    expect(kernel.routes.filter(({ protocol }) => protocol === 4)).toHaveLength(1);
  });

  test('a route blocked by a foreign one is not retried constantly, and is added once that is gone', async () => {
    const before = kernel.routes;
    kernel.routes = [...before, foreignRoute('10.5.12.0/24', { metric: 6473 })];
    await settled();
    await vi.advanceTimersByTimeAsync(29_000);
    expect(kernel.reads).toBe(0);
    kernel.routes = kernel.routes.filter(({ protocol }) => protocol !== 4);
    kernel.emit(routeEvent('10.5.12.0/24', 4));
    await vi.advanceTimersByTimeAsync(10);
    expect(reconciler.stats).toMatchObject({ installed: 2, foreign: [], problems: [], repaired: 0 });
  });

  test('each destination is looked up once, then a few in rotation at each resync', async () => {
    const many = Array.from({ length: 200 }, (_, i) => direct(i));
    await settled({ ...NOTHING_DESIRED, routes: many });
    expect(kernel.matched).toHaveLength(200);
    // The first 128 have had their turn.
    await vi.advanceTimersByTimeAsync(31_000);
    expect(kernel.matched).toHaveLength(272);
    await vi.advanceTimersByTimeAsync(30_000);
    expect(kernel.matched).toHaveLength(400);
    kernel.emit(routeEvent('10.5.12.0/25', 4));
    await vi.advanceTimersByTimeAsync(10);
    expect(kernel.matched.slice(400)).toEqual(['10.5.12.0']);
  });
});

describe('a program that repeatedly deletes a route', () => {
  test('is reported from the fifth repair of that route within a minute', async () => {
    await settled();
    for (const third of [12, 12, 13, 12, 12, 12]) {
      expect(reconciler.problems).toEqual([]);
      lose(`10.5.${third}.0/24`);
      await vi.advanceTimersByTimeAsync(1_000);
    }
    expect(reconciler.stats).toMatchObject({ repaired: 6, problems: [{ code: 'contested' }] });
    await vi.advanceTimersByTimeAsync(55_000);
    expect(reconciler.problems).toEqual([]);
  });

  test('causes repairs at a limited rate, and is reported', async () => {
    await settled();
    const apply = kernel.apply.bind(kernel);
    kernel.apply = async (ops) => {
      const failures = await apply(ops);
      setTimeout(() => lose('10.5.12.0/24'), 0);
      return failures;
    };
    lose('10.5.12.0/24');
    await vi.advanceTimersByTimeAsync(10_000);
    const passes = kernel.reads;
    expect(passes).toBeGreaterThan(100);
    expect(passes).toBeLessThan(300);
    expect(reconciler.stats.problems).toMatchObject([
      { code: 'contested', severity: 'warning', text: expect.stringContaining('10.5.12.0/24') },
    ]);
    kernel.apply = apply;
    await vi.advanceTimersByTimeAsync(120_000);
    expect(reconciler.stats).toMatchObject({ installed: 2, problems: [] });
  });
});

describe('reconciler shutdown', () => {
  test('close leaves everything in place and does nothing more', async () => {
    await settled();
    await reconciler.close();
    lose('10.5.12.0/24');
    await vi.advanceTimersByTimeAsync(60_000);
    expect(kernel.reads).toBe(0);
    expect(ours()).toEqual(['10.5.13.0/24']);
  });

  test("removeAll removes tsflannel's objects, and returns those that it could not remove", async () => {
    await settled();
    kernel.addRoute(foreignRoute('10.5.12.0/24'));
    kernel.failNext('route-delete');
    expect(await reconciler.removeAll()).toMatchObject([{ code: 'EIO', op: { kind: 'route-delete' } }]);
    expect(await reconciler.removeAll()).toEqual([]);
    expect(ours()).toEqual([]);
    expect(kernel.routes.filter(({ protocol }) => protocol === 4)).toHaveLength(1);
  });

  test('removeAll works without a desired state, as needed when no agent runs', async () => {
    kernel.routes = [installed(direct(12))];
    expect(await reconciler.removeAll()).toEqual([]);
    expect(ours()).toEqual([]);
  });
});

describe('a route left by flannel', () => {
  const left = (third: number, via = `10.99.1.${third}`) =>
    ({ ...direct(third, via), metric: 0, protocol: 3, plain: true }) as const;
  const others = (): readonly string[] =>
    kernel.routes.filter(({ protocol }) => protocol === 3).map(({ dst }) => dst);

  beforeEach(async () => {
    await reconciler.close();
    const isLeftover = ({ dst, via }: ActualRoute): boolean => via === `10.99.1.${dst.split('.')[2]}`;
    reconciler = new Reconciler({
      kernel,
      nodeId: NODE_ID,
      takeover: new FlannelTakeover(kernel, isLeftover),
    });
  });

  test("is removed once tsflannel's route is in place, which then takes effect", async () => {
    kernel.routes = [...kernel.routes, left(12), left(13), left(14)];
    reconciler.setDesired(desired);
    await vi.advanceTimersByTimeAsync(10);
    expect(kernel.applied.map(({ kind }) => kind)).toEqual([
      'route-add',
      'route-add',
      'route-delete',
      'route-delete',
    ]);
    expect(others()).toEqual(['10.5.14.0/24']);
    expect(reconciler.stats.foreign).toEqual([]);
  });

  test('to a departed host is removed last, and not while the kernel cannot be read', async () => {
    kernel.routes = [...kernel.routes, left(14), left(15, '10.99.1.99')];
    const read = vi.spyOn(kernel, 'foreignRoutes').mockRejectedValueOnce(new KernelError('EIO', 'list', 'x'));
    reconciler.setDesired({ ...desired, routes: [...desired.routes, unreachable()] });
    await vi.advanceTimersByTimeAsync(10);
    expect(others()).toEqual(['10.5.14.0/24', '10.5.15.0/24']);
    await reconciler.sync();
    expect(others()).toEqual(['10.5.15.0/24']);
    const { length } = read.mock.calls;
    await reconciler.sync();
    expect(read.mock.calls.length).toBe(length);
  });

  test('keeps its neighbour and FDB entries until it is removed', async () => {
    kernel.addVxlan(vxlanDevice(), null);
    kernel.neighbours = [{ iface: 'flannel.1', ip: toIp('10.5.12.0'), mac: mac(12) }];
    kernel.routes = [...kernel.routes, left(12)];
    reconciler.setDesired({ ...desired, devices: [vxlanDevice()] });
    await vi.advanceTimersByTimeAsync(100);
    const kinds = kernel.applied.map(({ kind }) => kind);
    expect(kinds.indexOf('neighbour-delete')).toBeGreaterThan(kinds.indexOf('route-delete'));
    expect(kernel.neighbours).toEqual([]);
  });

  test('is kept if the kernel rejects its replacement, as is any route that is not flannel’s', async () => {
    kernel.routes = [...kernel.routes, left(12), left(13, '10.99.1.99')];
    kernel.failNext('route-add');
    reconciler.setDesired(desired);
    await vi.advanceTimersByTimeAsync(10);
    expect(others()).toEqual(['10.5.12.0/24', '10.5.13.0/24']);
    await vi.advanceTimersByTimeAsync(1_000); // it is tried again
    expect(others()).toEqual(['10.5.13.0/24']);
    expect(reconciler.stats.foreign).toEqual(['10.5.13.0/24']);
  });

  test('is not retried forever if the kernel does not delete it', async () => {
    kernel.routes = [...kernel.routes, left(12)];
    kernel.failNext('route-delete');
    reconciler.setDesired(desired);
    await vi.advanceTimersByTimeAsync(10);
    expect(kernel.applied.filter(({ kind }) => kind === 'route-delete').length).toBe(1);
    expect(reconciler.stats.foreign).toEqual(['10.5.12.0/24']);
  });
});

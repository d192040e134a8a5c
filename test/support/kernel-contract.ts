/**
 * The tests that every implementation of `Kernel` has to pass. They run on the kernel in memory and on the real one, which
 * shows that the fake behaves like Linux. Each test starts from a host whose `eth0` has 10.99.1.11/24 and fd00:99:1::11/64.
 */
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { type Cidr, cidrBase, hostCidr, toCidr } from '../../src/lib/net/cidr.ts';
import { type Family, type Ip, toIp } from '../../src/lib/net/ip.ts';
import { linkLocalOf } from '../../src/lib/net/mac.ts';
import type { Route, Rule, VxlanDevice } from '../../src/linux/desired-state.ts';
import type { ActualRoute, Kernel, KernelEvent, Op } from '../../src/linux/kernel.ts';
import { isMarked } from '../../src/linux/ownership.ts';
import { addressOf, deviceName } from './samples/dual-stack.ts';
import { installed, mac, route, unreachable, vxlanDevice } from './samples/kernel.ts';

/** A kernel, and what other programs do to it. Their routes lead through 10.99.1.99 or fd00:99:1::99. */
export interface KernelUnderTest {
  readonly kernel: Kernel;
  setDown(iface: string): Promise<unknown>;
  deleteLink(iface: string): Promise<unknown>;
  addForeignRoute(dst: string, metric: number): Promise<unknown>;
  deleteRoute(dst: string, metric: number): Promise<unknown>;
  deleteAddress(iface: string, address: Cidr): Promise<unknown>;
  close?(): void;
}

const ALIAS = 'tsflannel:0123456789abcdef0123456789abcdef';

export function kernelContract(family: Family, make: () => Promise<KernelUnderTest>): void {
  const cidr = (v4: string, v6: string): Cidr => toCidr(family === 4 ? v4 : v6);
  const ip = (v4: string, v6: string): Ip => toIp(family === 4 ? v4 : v6);
  const name = deviceName(family);
  const own = ip('10.5.1.0', 'fd00:5:1::');
  const device = vxlanDevice({ name, local: addressOf(family, 11), mtu: 1430 });
  const peer = family === 4 ? toIp('10.5.3.0') : linkLocalOf(mac(3));
  const direct = route(cidr('10.5.2.0/24', 'fd00:5:2::/64'), addressOf(family, 12), { src: own, mtu: 1400 });
  const tunnelled = route(cidr('10.5.3.0/24', 'fd00:5:3::/64'), peer, {
    iface: name,
    onlink: family === 4,
    src: own,
  });
  const lastResort = unreachable(cidr('10.5.0.0/16', 'fd00:5::/32'));
  const probe: Route = { ...direct, table: 6473, dst: cidr('10.5.2.0/32', 'fd00:5:2::/128'), mtu: null };
  const noProbe = unreachable(cidr('0.0.0.0/0', '::/0'), { table: 6473, metric: 6473 });
  const routes = [direct, tunnelled, lastResort, probe, noProbe];
  const rule: Rule = { family, priority: 64, to: lastResort.dst, mark: 1 << 28, mask: 3 << 28, table: 6473 };
  const neighbour = { iface: name, ip: peer, mac: mac(3) };
  const entry = { iface: name, mac: mac(3), dst: ip('10.98.0.3', 'fd00:98::3') };
  const base = { iface: name, address: hostCidr(own) };
  const everything: readonly Op[] = [
    { kind: 'device-create', device, alias: ALIAS },
    { kind: 'address-add', address: base, marked: false },
    { kind: 'neighbour-set', neighbour },
    { kind: 'fdb-set', entry },
    ...routes.map((route): Op => ({ kind: 'route-add', route })),
    { kind: 'rule-add', rule },
  ];
  let host: KernelUnderTest;
  let kernel: Kernel;

  beforeEach(async () => {
    host = await make();
    kernel = host.kernel;
  });

  afterEach(() => host.close?.());

  /** Reads the foreign routes, except those that the kernel makes for addresses. */
  async function foreign(): Promise<readonly ActualRoute[]> {
    return (await kernel.foreignRoutes(lastResort.dst)).filter(({ protocol }) => protocol !== 2);
  }

  /** Checks that the kernel lists exactly these routes as ours, in any order. */
  async function expectOurs(expected: readonly Route[]): Promise<void> {
    const found = (await kernel.read()).routes;
    expect(found).toHaveLength(expected.length);
    expect(found).toEqual(expect.arrayContaining(expected.map(installed)));
  }

  async function link(name: string): Promise<unknown> {
    return (await kernel.read()).links.find((it) => it.name === name);
  }

  describe('apply', () => {
    test('creates all requested kernel objects', async () => {
      expect(await kernel.apply(everything)).toEqual([]);
      const state = await kernel.read();
      const { vni, port, local, mac, mtu, learning, gbp } = device;
      const vxlan = { vni, port, local, learning, gbp, lower: null, plain: true };
      expect(await link(name)).toMatchObject({ kind: 'vxlan', alias: ALIAS, mac, mtu, up: true, vxlan });
      expect(state.addresses).toContainEqual(
        expect.objectContaining({
          iface: name,
          ip: own,
          prefixLength: family === 4 ? 32 : 128,
          permanent: true,
          scope: 'global',
        }),
      );
      expect(state.neighbours).toEqual([neighbour]);
      expect(state.fdb).toEqual([entry]);
      await expectOurs(routes);
      expect(state.rules).toEqual([{ ...rule, protocol: 139, plain: true }]);
    });

    test('tells IPv4 routes apart by their type of service', async () => {
      const dst = toCidr('10.5.2.0/32');
      const [first, second] = [0x0c, 0x1c].map((tos) =>
        route(dst, addressOf(4, 12), { table: 255, tos }),
      ) as [Route, Route];
      const moved = { ...second, via: addressOf(4, 13) };
      const failures = await kernel.apply([
        { kind: 'route-add', route: first },
        { kind: 'route-add', route: second },
        { kind: 'route-replace', route: moved },
      ]);
      expect(failures).toEqual([]);
      await expectOurs([first, moved]);
      await kernel.apply([{ kind: 'route-delete', route: installed(moved) }]);
      await expectOurs([first]);
    });

    test('is idempotent', async () => {
      await kernel.apply(everything);
      const before = await kernel.read();
      const again = everything.slice(2).filter(({ kind }) => kind !== 'rule-add' && kind !== 'route-add');
      const replaced = routes.map((route): Op => ({ kind: 'route-replace', route }));
      expect(await kernel.apply([...again, ...replaced])).toEqual([]);
      const after = await kernel.read();
      expect([after.neighbours, after.fdb]).toEqual([before.neighbours, before.fdb]);
      await expectOurs(routes);
    });

    test('removes all objects in reverse order', async () => {
      const before = await kernel.read();
      await kernel.apply(everything);
      const state = await kernel.read();
      const address = state.addresses.find(({ ip }) => ip === own);
      const failures = await kernel.apply([
        ...state.rules.map((found): Op => ({ kind: 'rule-delete', rule: found })),
        ...state.routes.map((route): Op => ({ kind: 'route-delete', route })),
        { kind: 'fdb-delete', entry },
        { kind: 'neighbour-delete', neighbour },
        ...(address === undefined ? [] : [{ kind: 'address-delete', address } as const]),
        { kind: 'device-delete', name },
      ]);
      expect(failures).toEqual([]);
      expect(await kernel.read()).toEqual(before);
    });

    test('updates a device in place and keeps its state, except neighbours when its MAC changes', async () => {
      await kernel.apply(everything);
      const changed: VxlanDevice = { ...device, local: addressOf(family, 77), mtu: 1350, learning: true };
      const before = await kernel.read();
      expect(
        await kernel.apply([
          { kind: 'device-change', device: changed, alias: 'tsflannel:other', setMac: false },
        ]),
      ).toEqual([]);
      const { local, mtu, learning } = changed;
      expect(await link(name)).toMatchObject({
        mtu,
        mac: device.mac,
        alias: 'tsflannel:other',
        up: true,
        vxlan: { local, learning, vni: 1, port: 8472 },
      });
      const after = await kernel.read();
      expect(after).toMatchObject({ routes: before.routes, neighbours: before.neighbours, fdb: before.fdb });
      const newMac = { ...device, mac: mac(99) };
      expect(
        await kernel.apply([{ kind: 'device-change', device: newMac, alias: ALIAS, setMac: true }]),
      ).toEqual([]);
      const last = await kernel.read();
      expect([last.routes, last.neighbours, last.fdb]).toEqual([before.routes, [], before.fdb]);
    });

    test('replaces a neighbour, an FDB entry and a route in one step', async () => {
      await kernel.apply(everything);
      const moved: Route = { ...tunnelled, via: addressOf(family, 13), iface: 'eth0', onlink: false };
      const failures = await kernel.apply([
        { kind: 'neighbour-set', neighbour: { ...neighbour, mac: mac(4) } },
        { kind: 'fdb-set', entry: { ...entry, dst: ip('10.98.0.4', 'fd00:98::4') } },
        { kind: 'route-replace', route: moved },
      ]);
      expect(failures).toEqual([]);
      const state = await kernel.read();
      expect(state.neighbours).toEqual([{ ...neighbour, mac: mac(4) }]);
      expect(state.fdb).toEqual([{ ...entry, dst: ip('10.98.0.4', 'fd00:98::4') }]);
      expect(state.routes.filter(({ dst }) => dst === moved.dst)).toEqual([installed(moved)]);
      expect(await kernel.apply([{ kind: 'route-replace', route: tunnelled }])).toEqual([]);
      expect((await kernel.read()).routes).toContainEqual(installed(tunnelled));
    });

    test('leaves a foreign route with another metric unchanged', async () => {
      await host.addForeignRoute(direct.dst, 100);
      await kernel.apply(everything);
      const before = await foreign();
      expect(before).toMatchObject([{ dst: direct.dst, metric: 100 }]);
      const { routes: found } = await kernel.read();
      await kernel.apply(found.map((route) => ({ kind: 'route-delete', route })));
      expect(await foreign()).toEqual(before);
    });

    test('neither duplicates nor replaces a foreign route with the same metric when adding a route', async () => {
      await host.addForeignRoute(direct.dst, 6473);
      const before = await foreign();
      expect(await kernel.apply([{ kind: 'route-add', route: lastResort }])).toEqual([]);
      const ops: readonly Op[] = [direct, { ...direct, dst: cidr('10.5.9.0/24', 'fd00:5:0:9::/64') }].map(
        (route): Op => ({ kind: 'route-add', route: { ...route, src: null } }),
      );
      expect(await kernel.apply(ops)).toMatchObject([{ op: ops[0], code: 'EEXIST' }]);
      expect(await foreign()).toEqual(before);
      expect(before).toMatchObject([{ dst: direct.dst, metric: 6473 }]);
    });

    test('overwrites a foreign route with the same metric on an explicit replace', async () => {
      await host.addForeignRoute(direct.dst, 6473);
      await kernel.apply([{ kind: 'route-replace', route: { ...direct, src: null } }]);
      expect(await foreign()).toEqual([]);
      await expectOurs([{ ...direct, src: null }]);
    });

    test('reports which operation failed and why, and performs the others', async () => {
      const lost: Op = {
        kind: 'route-add',
        route: { ...direct, dst: cidr('10.5.7.0/24', 'fd00:5:7::/64'), via: ip('192.0.2.9', '2001:db8::9') },
      };
      const unsourced: Op = {
        kind: 'route-add',
        route: { ...direct, dst: cidr('10.5.8.0/24', 'fd00:5:8::/64'), src: ip('192.0.2.8', '2001:db8::8') },
      };
      const nowhere: Op = { kind: 'neighbour-set', neighbour: { ...neighbour, iface: 'none0' } };
      const twice: Op = { kind: 'device-create', device: { ...device, name: 'flannel.9' }, alias: ALIAS };
      const [first, ...rest] = everything;
      if (first === undefined) throw new Error('no operations');
      const failures = await kernel.apply([first, twice, lost, unsourced, nowhere, ...rest, { ...lost }]);
      const codes = failures.map(({ op, code }) => ({ op, code }));
      expect(codes).toHaveLength(5);
      expect(codes).toEqual(
        expect.arrayContaining([
          { op: twice, code: 'EEXIST' },
          { op: lost, code: family === 4 ? 'ENETUNREACH' : 'EHOSTUNREACH' },
          { op: unsourced, code: 'EINVAL' },
          { op: nowhere, code: 'ENODEV' },
        ]),
      );
      await expectOurs(routes);
    });

    test('succeeds when an object to delete is already gone', async () => {
      await kernel.apply(everything);
      const before = await kernel.read();
      await host.deleteLink(name);
      await host.deleteRoute(lastResort.dst, 4_294_967_295);
      const ops: readonly Op[] = [
        ...before.routes
          .filter(({ dst }) => dst === lastResort.dst)
          .map((route): Op => ({ kind: 'route-delete', route })),
        ...before.addresses
          .filter(({ iface }) => iface === name)
          .map((address): Op => ({ kind: 'address-delete', address })),
        { kind: 'neighbour-delete', neighbour },
        { kind: 'fdb-delete', entry },
        { kind: 'device-delete', name },
      ];
      expect(await kernel.apply(ops)).toEqual([]);
    });
  });

  describe('implicit deletions by the kernel', () => {
    test('deleting a device deletes its objects, and deleting an IPv4 address the main-table routes that use it', async () => {
      await kernel.apply(everything);
      await host.deleteLink(name);
      const state = await kernel.read();
      expect([state.neighbours, state.fdb]).toEqual([[], []]);
      const left = family === 4 ? [probe, lastResort, noProbe] : [direct, probe, lastResort, noProbe];
      await expectOurs(left);
    });

    test('a device that is set down loses routes and neighbours, IPv6 addresses too, and keeps the FDB', async () => {
      await kernel.apply(everything);
      await host.setDown(name);
      const state = await kernel.read();
      expect([state.neighbours, state.fdb]).toEqual([[], [entry]]);
      await expectOurs([direct, probe, lastResort, noProbe]);
      expect(state.addresses.some(({ iface }) => iface === name)).toBe(family === 4);
      expect(await kernel.apply([{ kind: 'route-add', route: { ...tunnelled, src: null } }])).toMatchObject([
        { code: 'ENETDOWN' },
      ]);
    });

    test('routes keep their source address after its device is deleted if lo also has that address', async () => {
      await kernel.apply(everything);
      await kernel.apply([{ kind: 'address-add', address: { ...base, iface: 'lo' }, marked: true }]);
      await kernel.apply([{ kind: 'device-delete', name }]);
      const state = await kernel.read();
      await expectOurs([direct, probe, lastResort, noProbe]);
      const address = state.addresses.find((it) => it.iface === 'lo' && it.ip === own);
      expect(address === undefined ? false : isMarked(address)).toBe(true);
      await host.deleteAddress('lo', base.address);
      // IPv4 deletes the main table's routes that prefer the address. IPv6 keeps them, without a preferred source.
      const left = family === 4 ? [probe] : [direct, probe].map((route) => ({ ...route, src: null }));
      await expectOurs([...left, lastResort, noProbe]);
    });
  });

  describe('lookup', () => {
    test('classifies an address as on-link, behind a router, local or unreachable', async () => {
      await host.addForeignRoute(cidr('192.0.2.0/24', '2001:db8::/48'), 100);
      const router = addressOf(family, 99);
      const self = addressOf(family, 11);
      expect(await kernel.lookup(addressOf(family, 12))).toEqual({
        type: 'unicast',
        iface: 'eth0',
        gateway: null,
        src: self,
      });
      expect(await kernel.lookup(ip('192.0.2.7', '2001:db8::7'))).toMatchObject({
        iface: 'eth0',
        gateway: router,
      });
      expect(await kernel.lookup(self)).toMatchObject({ type: 'local' });
      expect(await kernel.lookup(ip('203.0.113.7', '2001:db8:1::7'))).toBeNull();
      await kernel.apply([{ kind: 'route-add', route: lastResort }]);
      expect(await kernel.lookup(ip('10.5.200.1', 'fd00:5:0:200::1'))).toBeNull();
    });
  });

  test('the MACs of neighbours are listed by interface', async () => {
    await kernel.apply(everything);
    const known = await kernel.neighboursOn(neighbour.iface);
    expect([...known]).toEqual([[neighbour.ip, neighbour.mac]]);
    expect([...(await kernel.neighboursOn('eth9'))]).toEqual([]);
  });

  describe('foreign routes', () => {
    test('the route in effect is reported, whichever program added it', async () => {
      const other = cidr('192.0.2.0/24', '2001:db8::/48');
      await host.addForeignRoute(direct.dst, 100);
      await host.addForeignRoute(other, 100);
      await kernel.apply(everything);
      const asked = [direct.dst, tunnelled.dst, other, cidr('203.0.113.0/24', '2001:db8:1::/48')].map(
        cidrBase,
      );
      expect(await kernel.match([...asked, ip('10.5.200.1', 'fd00:5:0:200::1')])).toMatchObject([
        { dst: direct.dst, metric: 100, via: addressOf(family, 99), table: 254 },
        { dst: tunnelled.dst, metric: 6473, protocol: 139, iface: name, table: 254 },
        { dst: other },
        null,
        null,
      ]);
    });

    test("are not listed as tsflannel's, and are found when they overlap the network", async () => {
      await host.addForeignRoute(cidr('10.5.7.0/24', 'fd00:5:0:7::/64'), 100);
      await host.addForeignRoute(cidr('10.0.0.0/8', 'fd00::/16'), 100);
      await host.addForeignRoute(cidr('10.6.0.0/16', 'fd00:6::/48'), 100);
      await kernel.apply(everything);
      await expectOurs(routes);
      const found = await foreign();
      expect(found.map(({ dst }) => dst).sort()).toEqual(
        [cidr('10.0.0.0/8', 'fd00::/16'), cidr('10.5.7.0/24', 'fd00:5:0:7::/64')].sort(),
      );
    });

    test('default routes are listed as they are added and removed', async () => {
      const everywhere = cidr('0.0.0.0/0', '::/0');
      expect(await kernel.defaultRoutes()).toEqual([]);
      const told = nextEvent(kernel, (event) => event.kind === 'route' && event.dst === everywhere);
      await host.addForeignRoute(everywhere, 100);
      await told;
      expect(await kernel.defaultRoutes()).toMatchObject([{ dst: everywhere, iface: 'eth0', metric: 100 }]);
      const wentDown = nextEvent(kernel, (event) => event.kind === 'link' && event.iface === 'eth0');
      await host.setDown('eth0');
      await wentDown;
      expect(await kernel.defaultRoutes()).toEqual([]);
    });
  });
}

/** Resolves with the first event that `wanted` accepts. */
export function nextEvent(kernel: Kernel, wanted: (event: KernelEvent) => boolean): Promise<KernelEvent> {
  return new Promise((resolve) => {
    const stop = kernel.onEvent((event) => {
      if (!wanted(event)) return;
      stop();
      resolve(event);
    });
  });
}

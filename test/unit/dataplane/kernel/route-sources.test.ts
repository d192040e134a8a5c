import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { Reconciler } from '../../../../src/dataplane/kernel/reconciler.ts';
import { routeList } from '../../../../src/dataplane/kernel/route-list.ts';
import { routesWithSources } from '../../../../src/dataplane/kernel/route-sources.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { LinkAddress } from '../../../../src/lib/net/link.ts';
import { type DesiredState, NOTHING_DESIRED, type Route } from '../../../../src/linux/desired-state.ts';
import { isOurRoute, LOCAL_TABLE } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { address, NODE_ID, route, unreachable } from '../../../support/samples/kernel.ts';

const OWN = '10.99.1.111';
const OWN6 = 'fd00:99:1::11';
const DIRECT = route('10.5.2.0/24');
const DIRECT6 = route('fd00:5:0:2::/64', 'fd00:99:1::12');

const on = (ip: string, more: Partial<LinkAddress> = {}): LinkAddress => address('eth0', ip, more);
const secondary = (ip: string): LinkAddress => on(ip, { temporary: true });

function wanting(routes: readonly Route[], ...sources: readonly string[]): DesiredState {
  return { ...NOTHING_DESIRED, routes, sources: sources.map(toIp) };
}

describe('the source of a direct route', () => {
  test.each([
    ['the only address', [on(OWN)], null],
    ['the first of two in one subnet', [on(OWN), secondary('10.99.1.11')], null],
    ["the only one in the peer's subnet", [on('192.168.50.5'), on(OWN)], null],
    ['behind a link-local address', [on('169.254.7.7', { scope: 'link' }), on(OWN)], null],
    ['on no interface', [on('10.99.1.11'), secondary('10.99.1.13')], null],
    ['the second of two in one subnet', [on('10.99.1.11'), secondary(OWN)], OWN],
    ['behind a wider subnet', [on('10.99.7.7', { prefixLength: 16 }), on(OWN)], OWN],
    ['on lo', [address('lo', OWN, { prefixLength: 32 }), on('10.99.1.11')], OWN],
  ])('with an announced IPv4 address that is %s', (_, addresses, source) => {
    expect(routesWithSources(wanting([DIRECT], OWN), addresses)[0]?.src).toBe(source);
  });

  test.each([
    ['alone beside a link-local one', [on(OWN6), on('fe80::1', { scope: 'link' })], null],
    ['beside a deprecated one', [on(OWN6), on('fd00:99:1::99', { deprecated: true })], null],
    ['beside a tentative one', [on(OWN6), on('fd00:99:1::99', { tentative: true })], null],
    ['tentative', [on(OWN6, { tentative: true }), on('fd00:99:1::99')], null],
    ['beside a temporary one', [on(OWN6), on('fd00:99:1::99', { temporary: true })], OWN6],
    ['deprecated', [on(OWN6, { deprecated: true }), on('fd00:99:1::99')], OWN6],
  ])('with an announced IPv6 address that is %s', (_, addresses, src) => {
    expect(routesWithSources(wanting([DIRECT6], OWN6), addresses)).toEqual([{ ...DIRECT6, src }]);
  });

  test("is the interface's address behind NAT", () => {
    const desired = wanting([DIRECT], '203.0.113.7', OWN);
    expect(routesWithSources(desired, [on(OWN)])).toBe(desired.routes);
    expect(routesWithSources(desired, [on('10.99.1.11'), secondary(OWN)])[0]?.src).toBe(OWN);
  });

  test("is also that of named networks' routes, and of no other route", () => {
    const others = [
      route('10.5.3.0/24', '10.5.3.0', { iface: 'flannel.1', src: toIp('10.5.1.0') }),
      route('10.5.2.0/32', '10.99.1.12', { table: LOCAL_TABLE, tos: 0x1c }),
      route('10.6.0.0/24', null, { iface: 'lo' }),
      unreachable(),
    ];
    const desired = wanting([...others, route('10.6.2.0/24')], OWN);
    const routes = routesWithSources(desired, [on('10.99.1.11'), secondary(OWN)]);
    expect(routes).toMatchObject([...others, { dst: '10.6.2.0/24', src: OWN }, { src: null }]);
    expect(routesWithSources(desired, [on('10.99.1.11'), secondary(OWN)])).toBe(routes);
  });
});

describe('the reconciler on a host that announces its second address', () => {
  const desired = wanting([DIRECT], OWN);
  let kernel: FakeKernel;
  let reconciler: Reconciler;

  const sources = (): readonly (string | null)[] =>
    kernel.routes
      .filter(isOurRoute)
      .sort((a, b) => a.metric - b.metric)
      .map(({ src }) => src);

  async function afterAddressEvent(): Promise<void> {
    kernel.emit({ kind: 'address', iface: 'eth0' });
    await vi.advanceTimersByTimeAsync(100);
  }

  beforeEach(async () => {
    vi.useFakeTimers();
    kernel = new FakeKernel();
    reconciler = new Reconciler({ kernel, nodeId: NODE_ID });
    reconciler.setDesired(desired);
    await vi.advanceTimersByTimeAsync(10);
    kernel.addAddress('eth0', toIp(OWN), 24);
  });

  afterEach(async () => {
    await reconciler.close();
    vi.useRealTimers();
  });

  test('follows the address as it comes and goes, always has a route, and counts no repair', async () => {
    expect(sources()).toEqual([null]);
    await afterAddressEvent();
    expect(sources()).toEqual([OWN, null]);
    kernel.removeAddress('eth0', toIp(OWN));
    expect(await kernel.lookup(toIp('10.5.2.2'))).toMatchObject({ gateway: DIRECT.via });
    await afterAddressEvent();
    expect(kernel.routes.filter(isOurRoute)).toMatchObject([DIRECT]);
    expect(reconciler.stats).toMatchObject({ desired: 1, installed: 1, repaired: 0, problems: [] });
  });

  test('lists no spare route, neither as desired nor as stale', async () => {
    await afterAddressEvent();
    const list = async () => routeList(desired, await kernel.read(), new Map(), NODE_ID);
    expect(await list()).toMatchObject([{ dst: DIRECT.dst, state: 'installed' }]);
    kernel.removeAddress('eth0', toIp(OWN));
    expect(await list()).toHaveLength(1);
  });

  test('adds the route without a source that the kernel refuses, and says so', async () => {
    const { addresses } = kernel;
    const read = kernel.read.bind(kernel);
    kernel.read = async () => ({ ...(await read()), addresses });
    kernel.removeAddress('eth0', toIp(OWN));
    kernel.routes = kernel.routes.filter((found) => !isOurRoute(found));
    await afterAddressEvent();
    expect(kernel.routes.filter(isOurRoute)).toMatchObject([DIRECT]);
    expect(reconciler.stats).toMatchObject({ missing: 0, problems: [{ code: 'kernel-refuses' }] });
  });
});

import { expect, test } from 'vitest';
import { networkConflicts } from '../../../../src/dataplane/kernel/network-conflicts.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { aliasOf } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import {
  foreignRoute,
  installed,
  NODE_ID,
  route,
  unreachable,
  vxlanDevice,
} from '../../../support/samples/kernel.ts';

const network = toCidr('10.5.0.0/16');

async function check(change: (kernel: FakeKernel) => void) {
  const kernel = new FakeKernel();
  change(kernel);
  return networkConflicts(network, await kernel.read(), await kernel.foreignRoutes(network));
}

function withRoutes(...routes: readonly ActualRoute[]) {
  return check((kernel) => {
    kernel.routes = [...kernel.routes, ...routes];
  });
}

test('a host with no address or route in the container network has no conflict', async () => {
  expect(
    await withRoutes(foreignRoute('0.0.0.0/0'), foreignRoute('10.4.0.0/16'), foreignRoute('10.6.0.0/16')),
  ).toEqual({ conflict: null, warnings: [] });
});

test.each(['10.5.0.0/16', '10.5.7.0/24', '10.5.7.9/32'])('a route to %s is a conflict', async (dst) => {
  expect((await withRoutes(foreignRoute(dst))).conflict).toMatchObject({
    exitCode: 7,
    text: expect.stringContaining(dst),
  });
});

test('an address inside the container network is a conflict, whatever its prefix length', async () => {
  const { conflict } = await check((kernel) => kernel.addAddress('eth0', toIp('10.5.0.9'), 8));
  expect(conflict?.text).toContain('10.5.0.9/8 on eth0');
});

test('a wider route that covers the container network is a warning, but the default route is not', async () => {
  const { conflict, warnings } = await withRoutes(
    foreignRoute('0.0.0.0/0'),
    foreignRoute('10.0.0.0/8', { iface: 'tun0' }),
  );
  expect(conflict).toBeNull();
  expect(warnings).toMatchObject([
    { code: 'network-covered', severity: 'warning', text: expect.stringContaining('tun0') },
  ]);
});

test("Docker’s bridges in the host's subnet and tsflannel's own objects are not conflicts", async () => {
  const found = await check((kernel) => {
    kernel.addAddress('docker0', toIp('10.5.1.1'), 24);
    kernel.addAddress('tsfl0', toIp('10.5.3.1'), 24);
    kernel.addAddress('lo', toIp('10.5.1.0'), 32, true);
    kernel.addVxlan(vxlanDevice(), aliasOf(NODE_ID));
    kernel.addAddress('flannel.1', toIp('10.5.1.0'), 32);
    kernel.routes = [...kernel.routes, installed(route('10.5.2.0/24')), installed(unreachable())];
  });
  expect(found).toEqual({ conflict: null, warnings: [] });
});

test('the device of another flannel is a conflict', async () => {
  const { conflict } = await check((kernel) => kernel.addAddress('flannel.1', toIp('10.5.1.0'), 32));
  expect(conflict?.text).toContain('flannel.1');
});

test('many conflicts are summarised in one message', async () => {
  const routes = Array.from({ length: 50 }, (_, i) => foreignRoute(`10.5.${i}.0/24`));
  const { conflict } = await withRoutes(...routes);
  expect(conflict?.text).toContain('and 47 more');
  expect(conflict?.text.length).toBeLessThan(250);
});

test('IPv6 networks are checked like IPv4 ones, each against its own address family', async () => {
  const ipv6 = toCidr('fd05::/48');
  const kernel = new FakeKernel();
  kernel.routes = [
    ...kernel.routes,
    foreignRoute('10.5.7.0/24'),
    foreignRoute('fd05::/32', { iface: 'tun0' }),
  ];
  const found = async () => networkConflicts(ipv6, await kernel.read(), await kernel.foreignRoutes(ipv6));
  expect(await found()).toMatchObject({ conflict: null, warnings: [{ code: 'network-covered' }] });
  kernel.addAddress('eth0', toIp('fd05::9'), 64);
  expect((await found()).conflict?.text).toContain('fd05::9/64 on eth0');
});

import { beforeEach, describe, expect, test } from 'vitest';
import { type Delta, delta } from '../../../../src/dataplane/kernel/delta.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type DesiredState, NOTHING_DESIRED } from '../../../../src/linux/desired-state.ts';
import { aliasOf } from '../../../../src/linux/ownership.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import {
  foreignRoute,
  installed,
  mac,
  NODE_ID,
  route,
  vxlanDevice,
} from '../../../support/samples/kernel.ts';

const device = vxlanDevice();
const direct = route('10.5.2.0/24');
const tunnelled = route('10.5.3.0/24', '10.5.3.0', { iface: 'flannel.1', onlink: true });
const desired: DesiredState = {
  devices: [device],
  rules: [],
  addresses: [{ iface: 'flannel.1', address: toCidr('10.5.1.0/32') }],
  neighbours: [{ iface: 'flannel.1', ip: toIp('10.5.3.0'), mac: mac(3) }],
  fdb: [{ iface: 'flannel.1', mac: mac(3), dst: toIp('10.98.0.3') }],
  routes: [direct, tunnelled],
};

let kernel: FakeKernel;
beforeEach(() => {
  kernel = new FakeKernel();
});

async function compare(wanted: DesiredState = desired): Promise<Delta> {
  return delta(wanted, await kernel.read(), NODE_ID);
}

describe('a device', () => {
  test('that is missing is created', async () => {
    expect((await compare()).devices[0]).toMatchObject({ action: 'create', device });
  });

  test.each([
    { what: 'local', is: { local: toIp('10.99.1.7') } },
    { what: 'MTU', is: { mtu: 1400 } },
    { what: 'learning', is: { learning: true } },
    { what: 'MAC', is: { mac: mac(99) } },
  ])('with a different $what is updated in place, and keeps its addresses and routes', async ({ is }) => {
    kernel.addVxlan({ ...device, ...is }, aliasOf(NODE_ID));
    kernel.addAddress('flannel.1', toIp('10.5.1.0'), 32);
    const found = await compare();
    expect(found.devices[0]).toMatchObject({ action: 'change', device });
    expect(found.addresses).toEqual({ set: [], extra: [] });
  });

  test('that is down is brought up', async () => {
    kernel.addVxlan(device, aliasOf(NODE_ID));
    kernel.setUp('flannel.1', false);
    expect((await compare()).devices[0]?.action).toBe('change');
  });

  test.each([{ port: 4789 }, { gbp: true }])('owned by tsflannel with %o is recreated', async (is) => {
    kernel.addVxlan({ ...device, ...is }, aliasOf(NODE_ID));
    kernel.addAddress('flannel.1', toIp('10.5.1.0'), 32);
    const found = await compare();
    expect(found.devices[0]).toMatchObject({ action: 'recreate', device });
    expect(found.addresses.set).toEqual(desired.addresses);
  });

  test('left by an earlier identity of this host is adopted', async () => {
    kernel.addVxlan(device, aliasOf('f'.repeat(32)));
    expect((await compare()).devices[0]).toMatchObject({ action: 'change', device });
  });

  test('that was created but not yet marked is recognised by its MAC and adopted', async () => {
    kernel.addVxlan(device, null);
    expect((await compare()).devices[0]).toMatchObject({ action: 'change', device });
  });

  test('that is foreign but has the same name is a conflict, and is left untouched', async () => {
    kernel.addVxlan({ ...device, mac: mac(99) }, null);
    kernel.addAddress('flannel.1', toIp('10.5.7.0'), 32);
    const found = await compare();
    expect(found.conflicts).toMatchObject([{ holder: { name: 'flannel.1' } }]);
    expect(found.devices).toEqual([]);
    expect(found.addresses).toEqual({ set: [], extra: [] });
    expect(found.neighbours.set).toEqual([]);
    expect(found.fdb.set).toEqual([]);
    expect(found.routes).toEqual({ add: [direct], replace: [], extra: [] });
  });

  test('that is foreign but has the same VNI under another name is a conflict', async () => {
    kernel.addVxlan({ ...device, name: 'vxlan9' }, null);
    expect((await compare()).conflicts).toMatchObject([{ holder: { name: 'vxlan9' } }]);
    kernel.removeLink('vxlan9');
    kernel.addVxlan({ ...device, name: 'vxlan9', port: 4789 }, null);
    expect((await compare()).conflicts).toEqual([]);
  });

  test('with another VNI is stale if tsflannel owns it, and left alone if another identity does', async () => {
    kernel.addVxlan({ ...device, name: 'flannel.2', vni: 2 }, aliasOf(NODE_ID));
    kernel.addVxlan({ ...device, name: 'flannel.3', vni: 3 }, aliasOf('f'.repeat(32)));
    expect((await compare()).extraDevices).toEqual(['flannel.2']);
  });
});

describe('a route', () => {
  test.each([
    { via: toIp('10.99.1.13') },
    { iface: 'eth1' },
    { src: toIp('10.5.1.0') },
    { mtu: 1400 },
    { onlink: true },
    { type: 'unreachable' as const },
    { plain: false },
  ])('owned by tsflannel that differs by %o is replaced, not removed', async (is) => {
    kernel.routes = [{ ...installed(direct), ...is }];
    expect((await compare()).routes).toEqual({ add: [tunnelled], replace: [direct], extra: [] });
  });

  test('that was in place at the last comparison is added again if its device must be recreated', async () => {
    kernel.addVxlan(device, aliasOf(NODE_ID));
    kernel.routes = desired.routes.map(installed);
    const actual = await kernel.read();
    expect(delta(desired, actual, NODE_ID).routes).toEqual({ add: [], replace: [], extra: [] });
    const onOtherPort = { ...desired, devices: [{ ...device, port: 4789 }] };
    expect(delta(onOtherPort, actual, NODE_ID).routes).toEqual({ add: [tunnelled], replace: [], extra: [] });
  });

  test('that is foreign is ignored, whatever its metric', async () => {
    kernel.routes = [foreignRoute(direct.dst), foreignRoute(direct.dst, { metric: 6473 })];
    expect((await compare()).routes).toEqual({ add: [direct, tunnelled], replace: [], extra: [] });
  });

  test("owned by tsflannel is stale if it duplicates the right one's destination and metric", async () => {
    const right = installed(direct);
    const wrong = { ...right, via: toIp('10.99.1.13') };
    kernel.routes = [wrong, right];
    expect((await compare()).routes.extra).toEqual([wrong]);
  });

  test("with tsflannel's protocol but a different metric is foreign", async () => {
    kernel.routes = [foreignRoute('10.5.9.0/24', { protocol: 139, metric: 100 })];
    expect((await compare()).routes.extra).toEqual([]);
  });
});

describe('an address', () => {
  const onLo: DesiredState = {
    ...NOTHING_DESIRED,
    addresses: [{ iface: 'lo', address: toCidr('10.5.1.0/32') }],
  };

  test("that exists is kept, whoever added it, and is never stale without tsflannel's label", async () => {
    kernel.addAddress('lo', toIp('10.5.1.0'), 32);
    kernel.addAddress('lo', toIp('10.5.8.0'), 32);
    expect((await compare(onLo)).addresses).toEqual({ set: [], extra: [] });
  });

  test('owned by tsflannel on lo is stale once another one is desired', async () => {
    kernel.addAddress('lo', toIp('10.5.8.0'), 32, true);
    const { set, extra } = (await compare(onLo)).addresses;
    expect(set).toEqual(onLo.addresses);
    expect(extra).toMatchObject([{ ip: '10.5.8.0' }]);
  });

  test('has its broadcast route removed on old kernels that add one', async () => {
    kernel.broadcasts = [
      { ip: toIp('10.5.1.0'), iface: 'docker0' },
      { ip: toIp('10.5.1.255'), iface: 'docker0' },
    ];
    expect((await compare(onLo)).broadcasts).toEqual([{ ip: '10.5.1.0', iface: 'docker0' }]);
  });
});

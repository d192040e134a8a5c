import { describe, expect, onTestFinished, test } from 'vitest';
import { resolveAgentOptions } from '../../../../src/config/agent-options.ts';
import { readInterfaceFacts } from '../../../../src/dataplane/interface/interface-facts.ts';
import {
  type InterfaceCriteria,
  selectInterface,
} from '../../../../src/dataplane/interface/interface-selection.ts';
import { InterfaceWatcher } from '../../../../src/dataplane/interface/interface-watcher.ts';
import { uplinkTo } from '../../../../src/dataplane/interface/uplink-to.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { createLog } from '../../../../src/lib/logging/log.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Link } from '../../../../src/lib/net/link.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { aliasOf } from '../../../../src/linux/ownership.ts';
import { becomes } from '../../../support/eventually.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { address, foreignRoute, link, NODE_ID } from '../../../support/samples/kernel.ts';

const OWN = toIp('10.70.0.11');
const PEER = toIp('10.70.0.12');
const NO_OPTIONS: InterfaceCriteria = {
  ...{ iface: [], ifaceRegex: [], canReach: null, publicIp: null, publicIpv6: null },
  ...{ joins: null, peers: [], families: [4], last: { iface: null, addresses: [] } },
};

function overBoth(dst: string, more: Partial<ActualRoute> = {}): ActualRoute {
  const nextHops = ['up1', 'up0'].map((iface) => ({ iface, via: toIp('fe80::1') }));
  return foreignRoute(dst, { via: null, iface: null, nextHops, ...more });
}

/** A host with a management card `eth0`, two unnumbered uplinks, and its address on `holder`. */
function routedHost(routes: readonly ActualRoute[], holder = 'lo'): FakeKernel {
  const kernel = new FakeKernel();
  kernel.links = [
    ...kernel.links,
    link('up0', 3, { mtu: 9000 }),
    link('up1', 4, { mtu: 8000 }),
    link('dummy0', 5, { kind: 'dummy' }),
    link('docker0', 6, { kind: 'bridge', mtu: 1400 }),
  ];
  kernel.addresses = [...kernel.addresses, address('lo', '127.0.0.1', { scope: 'host' })];
  // The base address of the host's subnet, which is on `lo` in a network without a tunnel.
  kernel.addAddress('lo', toIp('10.5.1.0'), 32, true);
  kernel.addAddress(holder, OWN, 32);
  kernel.routes = [...kernel.routes, ...routes];
  return kernel;
}

function change(kernel: FakeKernel, name: string, changes: Partial<Link>): void {
  kernel.links = kernel.links.map((one) => (one.name === name ? { ...one, ...changes } : one));
  kernel.emit({ kind: 'link', iface: name, vxlan: false });
}

async function select(kernel: FakeKernel, given: Partial<InterfaceCriteria> = {}): Promise<unknown> {
  const criteria = { ...NO_OPTIONS, ...given };
  const result = selectInterface(criteria, await readInterfaceFacts(kernel, criteria));
  return result.ok ? result.selection.host : result.refusal;
}

/** A watcher on a host that has `PEER` as its only peer, and has used `iface` before. */
async function watch(kernel: FakeKernel, iface: string): Promise<InterfaceWatcher> {
  const watcher = await InterfaceWatcher.start({
    kernel,
    options: orThrow(resolveAgentOptions({ flags: {}, stored: {}, hostName: 'a' })).options,
    ...{ joins: null, peers: [], families: [4], last: { iface, addresses: [], peers: [PEER] } },
    log: createLog({ level: 'error', format: 'json', colours: false }, { write: () => undefined }),
  });
  onTestFinished(() => watcher.close());
  return watcher;
}

describe.each(['lo', 'dummy0'])('a host with its address on %s', (holder) => {
  const routed = { iface: holder, address: OWN, uplinks: ['up0', 'up1'], mtu: 8000 };

  test.each<[string, Partial<InterfaceCriteria>]>([
    ['--peers', { peers: [OWN, PEER] }],
    ['--iface NAME', { iface: [holder] }],
    ['--iface ADDRESS', { iface: [OWN] }],
    ['--public-ip', { publicIp: OWN }],
    ['its earlier address', { last: { iface: 'up0', addresses: [OWN], peers: [PEER] } }],
    ['a default route over unnumbered uplinks', {}],
  ])('is found by %s, and gets the least MTU of its uplinks', async (_, criteria) => {
    expect(await select(routedHost([overBoth('0.0.0.0/0')], holder), criteria)).toMatchObject(routed);
  });

  test('is found by the source address of its route to the cluster, or of its default route', async () => {
    const kernel = routedHost([foreignRoute('0.0.0.0/0', { src: OWN })], holder);
    for (const criteria of [{ joins: PEER }, {}])
      expect(await select(kernel, criteria)).toMatchObject({
        iface: holder,
        address: OWN,
        uplinks: ['eth0'],
      });
  });

  test('is not chosen where the routes send from the address of a card', async () => {
    const host = await select(routedHost([foreignRoute('0.0.0.0/0')], holder), { joins: PEER });
    expect(host).toMatchObject({ iface: 'eth0', address: '10.99.1.11' });
    expect(host).not.toHaveProperty('uplinks');
  });
});

test('a default route with several routers on one LAN selects the card of that LAN', async () => {
  const kernel = new FakeKernel();
  const nextHops = ['10.99.1.1', '10.99.1.2'].map((via) => ({ iface: 'eth0', via: toIp(via) }));
  kernel.addRoute(overBoth('0.0.0.0/0', { nextHops }));
  expect(await select(kernel)).toMatchObject({ iface: 'eth0', address: '10.99.1.11' });
});

test('127.0.0.1 is never announced', async () => {
  expect(await select(routedHost([]), { iface: ['127.0.0.1'] })).toMatchObject({ code: 'no-interface' });
});

test('before there are routes all cards count as uplinks, and a host without any is refused', async () => {
  const kernel = routedHost([]);
  expect(await select(kernel, { iface: ['lo'] })).toMatchObject({
    uplinks: ['eth0', 'up0', 'up1'],
    areUplinksAssumed: true,
    mtu: 1500,
  });
  for (const name of ['eth0', 'up0', 'up1']) kernel.setUp(name, false);
  expect(await select(kernel, { iface: ['lo'] })).toMatchObject({
    text: 'The address of this host is on lo, but no interface leads to other hosts.',
  });
});

test('the uplinks follow the routes to peers, and stay when those routes are withdrawn', async () => {
  const kernel = routedHost([foreignRoute('0.0.0.0/0')]);
  const watcher = await watch(kernel, 'lo');
  expect(watcher.selection?.host).toMatchObject({ uplinks: ['eth0'], mtu: 1500, areUplinksAssumed: true });
  const toPeer = overBoth(`${PEER}/32`);
  kernel.addRoute(toPeer);
  await becomes('the host', () => watcher.selection?.host, { uplinks: ['up0', 'up1'], mtu: 8000 });
  kernel.routes = kernel.routes.filter((route) => route !== toPeer);
  change(kernel, 'up1', { mtu: 7000 });
  await becomes('the host', () => watcher.selection?.host, { uplinks: ['up0', 'up1'], mtu: 7000 });
  expect(watcher.selection?.host).not.toHaveProperty('areUplinksAssumed');
});

test.each([
  ['up1', 'up1'],
  ['eth0', 'up0'],
])('with a route to a peer on %s, the uplink to examine is %s', async (iface, expected) => {
  const kernel = routedHost([foreignRoute(`${PEER}/32`, { iface })]);
  expect(await uplinkTo({ iface: 'lo', uplinks: ['up0', 'up1'] }, PEER, kernel)).toBe(expected);
});

test.each([`${PEER}/32`, '0.0.0.0/0'])(
  'a foreign route to %s does not make our tunnel an uplink',
  async (dst) => {
    const kernel = routedHost([
      overBoth('0.0.0.0/0', { metric: 100 }),
      foreignRoute(dst, { iface: 'flannel.1', via: null }),
    ]);
    kernel.links = [
      ...kernel.links,
      link('flannel.1', 7, { kind: 'vxlan', alias: aliasOf(NODE_ID), mtu: 7950 }),
    ];
    expect(await select(kernel, { peers: [OWN, PEER] })).toMatchObject({
      uplinks: ['up0', 'up1'],
      mtu: 8000,
    });
  },
);

test('our own address on lo costs a host on a LAN no lookups of its peers', async () => {
  const kernel = routedHost([foreignRoute(`${PEER}/32`)]);
  kernel.removeAddress('lo', OWN);
  expect(await readInterfaceFacts(kernel, { ...NO_OPTIONS, peers: [PEER] })).toMatchObject({
    ifacesToHosts: [],
  });
});

describe('an interface in a VRF', () => {
  const VRF = link('red', 9, { kind: 'vrf' });
  const named = (iface: string): object => ({
    code: 'no-interface',
    text: expect.stringContaining(`Interface ${iface} is in the VRF red`),
  });
  const inVrf = (): FakeKernel => {
    const kernel = new FakeKernel();
    kernel.links = [...kernel.links, VRF];
    kernel.routes = [];
    change(kernel, 'eth0', { master: VRF.index });
    return kernel;
  };

  test.each<[string, Partial<InterfaceCriteria>]>([
    ['--iface', { iface: ['eth0'] }],
    ['--peers', { peers: [toIp('10.99.1.11')] }],
    ['join', { joins: toIp('10.99.1.12') }],
    ['no option', {}],
  ])('is refused by name with %s', async (_, criteria) => {
    expect(await select(inVrf(), criteria)).toMatchObject(named('eth0'));
  });

  test('is refused when --iface names the VRF itself', async () => {
    expect(await select(inVrf(), { iface: ['red'] })).toMatchObject({
      text: expect.stringContaining('Interface red is a VRF'),
    });
  });

  test('is refused as a next hop of a routed host', async () => {
    const kernel = routedHost([overBoth(`${PEER}/32`)]);
    kernel.links = [...kernel.links, VRF];
    change(kernel, 'up1', { master: VRF.index });
    expect(await select(kernel, { peers: [OWN, PEER] })).toMatchObject(named('up1'));
  });

  test('yields to an interface outside the VRF that has the same address', async () => {
    const kernel = inVrf();
    kernel.links = [...kernel.links, link('eth1', 10)];
    kernel.addAddress('eth1', toIp('10.99.1.11'), 24);
    expect(await select(kernel, { iface: ['10.99.1.11'] })).toMatchObject({ iface: 'eth1' });
  });

  test.each([
    ['eth0', 'eth0'],
    ['lo', 'up0'],
  ])('is named by an agent that runs on %s, until %s leaves the VRF again', async (iface, moved) => {
    const kernel = routedHost([overBoth(`${PEER}/32`)]);
    kernel.links = [...kernel.links, VRF];
    const watcher = await watch(kernel, iface);
    kernel.routes = [];
    change(kernel, moved, { master: VRF.index });
    await becomes(
      'the error',
      () => watcher.refusal?.text,
      expect.stringContaining(`${moved} is in the VRF red`),
    );
    change(kernel, moved, { master: null });
    await becomes('the interface', () => watcher.selection?.host.iface, iface);
  });
});

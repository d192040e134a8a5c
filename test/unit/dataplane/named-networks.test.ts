/** The order in which the data plane sets up a named network, and the cases in which it installs nothing. */

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate as turn } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import type { NamedNetwork } from '../../../src/cluster/state/networks/named-network.ts';
import { resolveAgentOptions } from '../../../src/config/agent-options.ts';
import { DataPlane } from '../../../src/dataplane/data-plane.ts';
import { type Firewall, FULL_PROTECTION } from '../../../src/dataplane/firewall/firewall.ts';
import { type Cidr, cidrContains, cidrLength, toCidr } from '../../../src/lib/net/cidr.ts';
import { commonPrefix, mergeCidrs } from '../../../src/lib/net/cidr-set.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { NEIGHBOUR_LIMITS, restoreSysctls, settingChanges } from '../../../src/linux/proc/sysctl.ts';
import { recordingLog } from '../../support/fakes/fake-agent.ts';
import { FakeKernel } from '../../support/fakes/fake-kernel.ts';
import { networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';

const own = { number: 1, address: '10.99.1.11' };
const peer = { number: 2, address: '10.99.1.12' };
const shop: NamedNetwork = {
  id: '0123456789',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
  removingOn: [],
};

function leasesWith(list: readonly NamedNetwork[], ownSlot = 1) {
  const slots = [
    { nodeId: nodeIdOf(1), slot: ownSlot },
    { nodeId: nodeIdOf(2), slot: 2 },
  ];
  const leases = snapshot(networkConfig({ Type: 'vxlan' }), own, [own, peer]);
  return list.length === 0 ? leases : { ...leases, networks: { list, slots } };
}

function start(kernel: FakeKernel, apply: Firewall['apply'] = async () => 'unchanged'): DataPlane {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
  const flags = { 'subnet-file': [join(directory, 'subnet.env')] };
  const resolved = resolveAgentOptions({ flags, stored: {}, hostName: 'a' });
  if (!resolved.ok) throw new Error(resolved.refusal.text);
  const plane = new DataPlane({
    keys: { privateKey: () => null },
    nodeId: nodeIdOf(1),
    kernel,
    firewall: {
      problems: [],
      protection: FULL_PROTECTION,
      apply,
      onChange: () => () => undefined,
      check: async () => undefined,
      inherit: async (_, networks) => ({ unfiltered: [], bridges: networks.map(({ bridge }) => bridge) }),
      permit: async () => undefined,
      recheck: async () => true,
      checkedRules: () => null,
      readForeignRules: async () => ({ iptables: [], nftables: [] }),
      carried: () => null,
      relayedBytes: () => null,
      remove: async () => ({ forwards: [], openBridges: [], hasPolicy: false }),
    },
    agent: resolved.options,
    macStore: { readObserved: async () => ({ varyingPeers: [] }), storeObserved: async () => undefined },
    subnetFileCopy: join(directory, 'copy.env'),
    log: recordingLog().log,
    onChange: () => undefined,
    openProbeSocket: () => null,
  });
  onTestFinished(async () => {
    await plane.close();
    rmSync(directory, { recursive: true });
  });
  plane.setHost({ iface: 'eth0', index: 2, address: toIp(own.address), address6: null, mtu: 1500 });
  return plane;
}

const isRouted = (kernel: FakeKernel): boolean => kernel.routes.some(({ dst }) => dst === '10.6.2.0/24');
const states = (plane: DataPlane): readonly string[] => plane.networks.list.map(({ state }) => state);
async function until(isDone: () => boolean): Promise<void> {
  while (!isDone()) await turn();
}

test('a network gets its routes after its firewall rules, and loses them before', async () => {
  const kernel = new FakeKernel();
  const passes = new Set<string>();
  const plane = start(kernel, async ({ families }) => {
    passes.add(
      `${families[0]?.named ? 'rules' : 'no rules'}, ${isRouted(kernel) ? 'routed' : 'not routed'}, ${states(plane)}`,
    );
    return 'unchanged';
  });
  plane.setSnapshot(leasesWith([shop]));
  await until(() => isRouted(kernel));
  expect([[...passes][0], states(plane)]).toEqual(['rules, not routed, pending', ['isolated']]);
  plane.setSnapshot(leasesWith([]));
  await plane.resync();
  expect([...passes].filter((pass) => pass.startsWith('no rules'))).toEqual(['no rules, not routed, ']);
});

test('a restarted agent keeps the routes of a network while its firewall is not ready', async () => {
  const kernel = new FakeKernel();
  const first = start(kernel);
  first.setSnapshot(leasesWith([shop]));
  await until(() => isRouted(kernel));
  await first.close();
  const seen: boolean[] = [];
  const second = start(kernel, async () => {
    seen.push(isRouted(kernel));
    return 'unchanged';
  });
  second.setSnapshot(leasesWith([shop]));
  await until(() => second.ready);
  expect(seen[0]).toBe(true);
});

test('a host installs nothing for a range that it uses otherwise, until that use ends', async () => {
  const kernel = new FakeKernel();
  kernel.addAddress('eth0', toIp('10.6.9.9'), 24);
  const plane = start(kernel);
  plane.setSnapshot(leasesWith([shop]));
  await until(() => plane.ready);
  await plane.resync();
  expect([states(plane), isRouted(kernel)]).toEqual([['conflict'], false]);
  expect(plane.problems.find(({ code }) => code === 'named-network-conflict')?.text).toContain(
    '10.6.9.9/24 on eth0',
  );
  kernel.removeAddress('eth0', toIp('10.6.9.9'));
  kernel.emit({ kind: 'address', iface: 'eth0' });
  await until(() => isRouted(kernel));
  expect(plane.problems).toEqual([]);
});

test('a host whose slot is beyond a small range reports that it has no slice', async () => {
  const plane = start(new FakeKernel());
  plane.setSnapshot(leasesWith([{ ...shop, range: toCidr('10.6.0.0/20') }], 16));
  await until(() => plane.ready);
  expect([states(plane), plane.problems.map(({ code }) => code)]).toEqual([
    ['no-slice'],
    ['named-network-no-slice'],
  ]);
});

test('the neighbour limits are raised but never lowered, and restored afterwards', async () => {
  const [third = '', second = ''] = Object.keys(NEIGHBOUR_LIMITS);
  const values = new Map([
    [second, '512'],
    [third, '100000'],
  ]);
  const sysctls = {
    read: async (key: string) => values.get(key) ?? null,
    write: async (key: string, value: string) => void values.set(key, value),
  };
  const changes = await settingChanges(sysctls, {
    families: [4],
    uplinks: [],
    devices: [],
    hasProbes: false,
    proxiesArp: true,
  });
  expect(changes).toEqual([{ key: second, from: '512', to: '16384' }]);
  values.set(second, '16384');
  await restoreSysctls(sysctls, { [second]: '512' });
  expect([...values.values()]).toEqual(['512', '100000']);
});

test('merged ranges contain exactly the addresses of the ranges, in the fewest prefixes', () => {
  const blocks = Array.from({ length: 8 }, (_, at) => toCidr(`10.${8 + at}.0.0/16`));
  for (let chosen = 0; chosen < 256; chosen++) {
    const ranges = blocks.filter((_, at) => chosen & (1 << at)).reverse();
    const merged = mergeCidrs([...ranges, ...ranges.map((range) => toCidr(range.replace('/16', '/24')))]);
    const addresses = (cidrs: readonly Cidr[]): number =>
      cidrs.reduce((sum, cidr) => sum + 2 ** (32 - cidrLength(cidr)), 0);
    expect(addresses(merged)).toBe(addresses(ranges));
    for (const range of ranges)
      expect(merged.some((cidr) => cidrContains(cidr, toIp(range.replace('/16', ''))))).toBe(true);
  }
  expect(mergeCidrs(blocks.slice(1))).toEqual(['10.9.0.0/16', '10.10.0.0/15', '10.12.0.0/14']);
  expect(commonPrefix([toCidr('10.9.0.0/16'), toCidr('10.10.0.0/16')])).toBe('10.8.0.0/14');
});

test('a conflict that appears after the bridge is reported, and the network keeps its routes', async () => {
  const kernel = new FakeKernel();
  const plane = start(kernel);
  plane.setSnapshot(leasesWith([shop]));
  await until(() => isRouted(kernel));
  const bridges = kernel.links.slice(-1).map((link) => ({ ...link, name: 'tsfl-0123456789', index: 99 }));
  kernel.links = [...kernel.links, ...bridges];
  kernel.addAddress('eth0', toIp('10.6.9.9'), 24);
  kernel.emit({ kind: 'address', iface: 'eth0' });
  await until(() => plane.problems.some(({ code }) => code === 'named-network-conflict'));
  await plane.resync();
  expect([states(plane), isRouted(kernel)]).toEqual([['isolated'], true]);
});

test.each([
  [true, ['10.6.0.1/32']],
  [false, []],
])('only an internal network has a route for its DNS address; internal: %s', async (internal, wanted) => {
  const kernel = new FakeKernel();
  start(kernel).setSnapshot(leasesWith([{ ...shop, internal }]));
  await until(() => isRouted(kernel));
  expect(kernel.routes.filter(({ iface }) => iface === 'lo').map(({ dst }) => dst)).toEqual(wanted);
});

import { rmSync } from 'node:fs';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate as turn } from 'node:timers/promises';
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { type AgentOptions, resolveAgentOptions } from '../../../src/config/agent-options.ts';
import { DataPlane, type DataPlaneOptions } from '../../../src/dataplane/data-plane.ts';
import type { Firewall } from '../../../src/dataplane/firewall/firewall.ts';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { localMac, type Mac } from '../../../src/lib/net/mac.ts';
import { updatedIf } from '../../../src/linux/firewall/outcome.ts';
import { MAIN_TABLE } from '../../../src/linux/ownership.ts';
import { recordingLog } from '../../support/fakes/fake-agent.ts';
import { FakeKernel } from '../../support/fakes/fake-kernel.ts';
import { networkConfig, nodeIdOf, snapshot } from '../../support/samples/leases.ts';
import { firewall, macStore } from './fixtures.ts';

const own = { number: 1, address: '10.99.1.11' };
const peer = { number: 2, address: '10.99.1.12' };
const leases = snapshot(networkConfig({ Type: 'alloc' }), own, [own]);
const host = { iface: 'eth0', index: 2, address: toIp(own.address), address6: null, mtu: 1500 };

function options(subnetFile: string): AgentOptions {
  const resolved = resolveAgentOptions({
    // Nothing but the leases themselves may start a pass.
    flags: { 'subnet-file': [subnetFile], 'iptables-resync': ['86400'] },
    stored: {},
    hostName: 'host-a',
  });
  if (!resolved.ok) throw new Error(resolved.refusal.text);
  return resolved.options;
}

let directory: string;
beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), 'tsflannel-'));
});
afterEach(() => rm(directory, { recursive: true }));

function dataPlane(
  more: Partial<DataPlaneOptions> = {},
  subnetFile = join(directory, 'subnet.env'),
): DataPlane {
  return new DataPlane({
    keys: { privateKey: () => null },
    nodeId: nodeIdOf(own.number),
    kernel: new FakeKernel(),
    firewall,
    agent: options(subnetFile),
    macStore,
    subnetFileCopy: join(directory, 'copy.env'),
    log: recordingLog().log,
    onChange: () => undefined,
    openProbeSocket: () => null,
    ...more,
  });
}

test('leases that arrive just as a reconciliation ends are applied immediately', async () => {
  for (let steps = 0; steps < 20; steps++) {
    const subnetFile = join(directory, `subnet-${steps}.env`);
    await using plane = dataPlane({}, subnetFile);
    plane.setHost(host);
    for (let step = 0; step < steps; step++) await Promise.resolve();
    plane.setSnapshot(leases);
    while (!plane.ready) await turn();
    expect(await readFile(subnetFile, 'utf8')).toContain('FLANNEL_SUBNET=10.5.1.1/24');
  }
});

test('subnets reassigned during and after a reconciliation do not stall the data plane', async () => {
  for (let steps = 0; steps < 20; steps++) {
    await using plane = dataPlane({}, join(directory, `subnet-${steps}.env`));
    plane.setHost(host);
    plane.setSnapshot(leases);
    for (let step = 0; step < steps; step++) await Promise.resolve();
    plane.setSnapshot({ ...leases, own: null });
    for (let step = 0; step < 10; step++) await turn();
    plane.setSnapshot(leases);
    while (!plane.ready) await turn();
  }
});

test('a resync that arrives while subnet.env is being updated still restores it', async () => {
  const subnetFile = join(directory, 'subnet.env');
  let resync: Promise<void> | undefined;
  const { log } = recordingLog();
  // The event is logged between the writes of the file and of its copy.
  vi.spyOn(log, 'info').mockImplementation((event) => {
    if (event !== 'subnet-file-written' || resync !== undefined) return;
    rmSync(subnetFile);
    resync = plane.resync();
  });
  await using plane = dataPlane({ log }, subnetFile);
  plane.setHost(host);
  plane.setSnapshot(leases);
  while (resync === undefined) await turn();
  await resync;
  expect(await readFile(subnetFile, 'utf8')).toContain('FLANNEL_SUBNET=10.5.1.1/24');
});

test('the first routes wait for the tables that other parts of the agent keep', async () => {
  const kernel = new FakeKernel();
  const hasRoutes = (): boolean => kernel.routes.some(({ dst }) => dst === '10.5.0.0/16');
  const seen: boolean[] = [];
  const awaitOtherTables = async (): Promise<void> => {
    for (let step = 0; step < 10; step++) await turn();
    seen.push(hasRoutes());
  };
  await using plane = dataPlane({ kernel, awaitOtherTables });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'vxlan' }), own, [own, peer]));
  while (!plane.ready) await turn();
  await plane.resync();
  expect([seen, hasRoutes()]).toEqual([[false], true]);
});

test('a deleted subnet.env is restored by the next pass, each time', async () => {
  const subnetFile = join(directory, 'subnet.env');
  await using plane = dataPlane({}, subnetFile);
  plane.setHost(host);
  plane.setSnapshot(leases);
  while (!plane.ready) await turn();
  for (let round = 0; round < 2; round++) {
    await rm(subnetFile);
    await plane.flush();
    expect(await readFile(subnetFile, 'utf8')).toContain('FLANNEL_SUBNET=10.5.1.1/24');
  }
});

test("the alloc backend removes an earlier configuration's firewall once, and installs none", async () => {
  const calls: string[] = [];
  await using plane = dataPlane({
    firewall: {
      ...firewall,
      apply: async () => updatedIf(calls.push('apply') > 0),
      remove: async () => {
        calls.push('remove');
        return await firewall.remove();
      },
    },
  });
  plane.setHost(host);
  const types = ['alloc', 'alloc', 'host-gw', 'alloc', 'alloc'];
  for (const [index, Type] of types.entries()) {
    const file = join(directory, 'subnet.env');
    plane.setSnapshot(snapshot(networkConfig({ Type }, `10.5.0.0/${12 + index}`), own, [own]));
    // Written after the firewall of the same pass.
    while (!(await readFile(file, 'utf8').catch(() => '')).includes(`/${12 + index}`)) await turn();
  }
  expect(calls).toEqual(['remove', 'apply', 'remove']);
});

test('the route to a new peer does not wait for a pending firewall update', async () => {
  const config = networkConfig({ Type: 'host-gw', Fallback: 'none' });
  const kernel = new FakeKernel();
  let release = (): void => undefined;
  await using plane = dataPlane({
    kernel,
    firewall: {
      ...firewall,
      apply: () =>
        new Promise((resolve) => {
          release = () => resolve('unchanged');
        }),
    },
  });
  const nothing = release;
  plane.setHost(host);
  plane.setSnapshot(snapshot(config, own, [own]));
  while (release === nothing) await turn();
  plane.setSnapshot(snapshot(config, own, [own, peer]));
  while (!kernel.routes.some(({ dst }) => dst === '10.5.2.0/24')) await turn();
  const held = release;
  held();
  while (release === held) await turn();
  release();
  while (!plane.ready) await turn();
});

test('a peer with a replaced NIC is accepted from any MAC without waiting for the next resync', async () => {
  const [old, fresh] = [2, 3].map((last) => localMac(Uint8Array.of(2, 0, 0, 0, 0, last))) as [Mac, Mac];
  const kernel = new FakeKernel();
  const ip = toIp(peer.address);
  kernel.neighbours = [{ iface: 'eth0', ip, mac: old }];
  const macs: (string | null)[] = [];
  await using plane = dataPlane({
    kernel,
    firewall: {
      ...firewall,
      apply: async ({ peers }) => updatedIf(macs.push(...peers.map(({ mac }) => mac)) > 0),
    },
  });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'host-gw', Fallback: 'none' }), own, [own, peer]));
  while (!plane.ready) await turn();
  expect(macs.at(-1)).toBe(old);
  kernel.neighbours = [{ iface: 'eth0', ip, mac: fresh }];
  kernel.emit({ kind: 'mac', iface: 'eth0', ip, mac: fresh });
  while (macs.at(-1) === old) await turn();
  expect(macs.at(-1)).toBeNull();
});

test('a new peer causes one firewall update, with no temporary MSS clamp while its direct path is unverified', async () => {
  const applied: FirewallConfig[] = [];
  await using plane = dataPlane({
    firewall: { ...firewall, apply: async (config) => updatedIf(applied.push(config) > 0) },
  });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'host-gw' }), own, [own, peer]));
  while (!plane.ready) await turn();
  expect([...plane.paths.current.values()]).toMatchObject([{ kind: 'vxlan', mtus: { vxlan: 1450 } }]);
  expect(applied).toMatchObject([{ clamps: [] }]);
  expect(applied[0]?.peers).toHaveLength(2);
});

test('lease changes after an expensive reconciliation are batched', async () => {
  const counts: number[] = [];
  const cpuUsage = vi.spyOn(process, 'cpuUsage').mockReturnValue({ user: 0, system: 0 });
  onTestFinished(() => {
    cpuUsage.mockRestore();
    vi.useRealTimers();
  });
  const apply: Firewall['apply'] = async ({ peers }) => {
    cpuUsage.mockReturnValue({ user: 2_000_000, system: 0 });
    counts.push(peers.length);
    return 'updated';
  };
  await using plane = dataPlane({ firewall: { ...firewall, apply } });
  const config = networkConfig({ Type: 'host-gw', Fallback: 'none' });
  const hosts = [own];
  plane.setHost(host);
  plane.setSnapshot(snapshot(config, own, hosts));
  while (!plane.ready) await turn();
  cpuUsage.mockReturnValue({ user: 0, system: 0 });
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  for (let number = 2; number <= 11; number++) {
    hosts.push({ number, address: `10.99.1.${10 + number}` });
    plane.setSnapshot(snapshot(config, own, hosts));
    await vi.advanceTimersByTimeAsync(10);
  }
  expect(counts).toEqual([0]);
  await vi.advanceTimersByTimeAsync(4_000);
  while (counts.length < 2) await turn();
  expect(counts.slice(0, 2)).toEqual([0, 10]);
});

test('a new log index with unchanged leases is not a change for the data plane', async () => {
  await using plane = dataPlane();
  expect(plane.setSnapshot(leases)).toBe(true);
  expect(plane.setSnapshot({ ...leases, index: leases.index + 1 })).toBe(false);
  expect(plane.snapshot?.index).toBe(leases.index + 1);
});

test("a new peer's MAC is looked up once, before the firewall rules are written", async () => {
  const kernel = new FakeKernel();
  const asked: (readonly string[])[] = [];
  const neighboursOn = kernel.neighboursOn.bind(kernel);
  kernel.neighboursOn = (iface: string, wanted: readonly string[] = []) => {
    asked.push(wanted);
    return neighboursOn(iface);
  };
  await using plane = dataPlane({ kernel });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'host-gw' }), own, [own, peer]));
  while (!plane.ready) await turn();
  await plane.resync();
  expect(asked).toEqual([[peer.address], []]);
});

test('the firewall gets the container bridge as soon as it exists, and never an uplink in its place', async () => {
  const kernel = new FakeKernel();
  const connected = {
    table: MAIN_TABLE,
    type: 'unicast',
    onlink: false,
    src: null,
    mtu: null,
    plain: true,
  } as const;
  const way = { ...connected, metric: 0, protocol: 2 };
  kernel.routes = [{ ...way, dst: toCidr('0.0.0.0/0'), via: toIp('10.99.1.1'), iface: 'eth0' }];
  const bridges: (string | undefined)[] = [];
  await using plane = dataPlane({
    kernel,
    firewall: {
      ...firewall,
      apply: async ({ families }) => updatedIf(bridges.push(...families.map(({ bridge }) => bridge)) > 0),
    },
  });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'host-gw', Fallback: 'none' }), own, [own]));
  while (!plane.ready) await turn();
  expect(new Set(bridges)).toEqual(new Set([undefined]));
  kernel.routes = [...kernel.routes, { ...way, dst: toCidr('10.5.1.0/24'), via: null, iface: 'docker0' }];
  await plane.resync();
  expect(bridges.at(-1)).toBe('docker0');
});

test('an agent without a subnet is notified when the data plane has inspected the host', async () => {
  let isTold = false;
  await using plane = dataPlane({
    onChange: () => {
      isTold = true;
    },
  });
  plane.setHost(host);
  plane.setSnapshot({ ...leases, own: null });
  while (!isTold) await turn();
  expect(plane.ready).toBe(false);
});

test('the container bridge is detected as soon as it has an address', async () => {
  const kernel = new FakeKernel();
  let passes = 0;
  await using plane = dataPlane({
    kernel,
    firewall: { ...firewall, apply: async () => updatedIf(++passes < 0) },
  });
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'host-gw', Fallback: 'none' }), own, [own]));
  while (!plane.ready) await turn();
  const before = passes;
  kernel.emit({ kind: 'address', iface: 'docker0' });
  while (passes === before) await turn();
});

test.each([
  ['at the start', null],
  ['after the peer has changed its address', '10.99.1.22'],
])(
  'the firewall accepts a peer on the L2 when reconciliation runs ahead of the route lookup, %s',
  async (_, address) => {
    const kernel = new FakeKernel();
    const config = networkConfig({ Type: 'host-gw', Fallback: 'none' });
    const accepted: (readonly string[])[] = [];
    let passes = 0;
    await using plane = dataPlane({
      kernel,
      firewall: {
        ...firewall,
        apply: async ({ peers }) => updatedIf(accepted.push(peers.map(({ iface }) => iface)) > 0),
      },
      onChange: () => passes++,
    });
    plane.setHost(host);
    if (address !== null) {
      plane.setSnapshot(snapshot(config, own, [own, peer]));
      await plane.resync();
    }
    const moved = { ...peer, address: address ?? peer.address };
    let isHeld = false;
    const lookup = kernel.lookup.bind(kernel);
    kernel.lookup = async (ip) => {
      isHeld ||= ip === moved.address;
      while (isHeld && ip === moved.address) await turn();
      return await lookup(ip);
    };
    plane.setSnapshot(snapshot(config, own, [own, moved]));
    while (!isHeld) await turn();
    const before = passes;
    plane.setEngine(null);
    while (passes === before) await turn();
    kernel.lookup = lookup;
    isHeld = false;
    await plane.resync();
    expect(new Set(accepted.map(String))).toEqual(new Set(['eth0']));
  },
);

test('among many peers, polls check the firewall with the last configuration until an input changes', async () => {
  const configs: FirewallConfig[] = [];
  await using plane = dataPlane({
    firewall: { ...firewall, apply: async (config) => updatedIf(configs.push(config) < 0) },
    agent: { ...options(join(directory, 'subnet.env')), iptablesResyncMs: 5 },
  });
  const peers = Array.from({ length: 100 }, (_, place) => ({
    number: place + 2,
    address: `10.99.1.${place + 12}`,
  }));
  plane.setHost(host);
  plane.setSnapshot(snapshot(networkConfig({ Type: 'vxlan' }), own, [own, ...peers]));
  await vi.waitUntil(() => configs.length > 1 && configs.at(-1) === configs.at(-2), 10_000);

  plane.setSnapshot(snapshot(networkConfig({ Type: 'vxlan' }), own, [own]));
  await vi.waitFor(() => expect(configs.at(-1)?.peers).toEqual([]), 10_000);
});

/**
 * Every option of the backends on the real kernel: what the device, its frames and the routes become, and that a
 * device whose parameters change keeps its MAC and gets its peers back. Two hosts on one LAN, one behind a router.
 */
import { afterAll, expect, test } from 'vitest';
import { vtepMac } from '../../../src/cluster/state/leases/vtep-mac.ts';
import { configureAtOnce } from '../../support/lab/kernel-hosts.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { ping } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { nodeIdOf } from '../../support/samples/leases.ts';
import { type ContainerHost, LEASES, programAll, threeHosts } from './data-plane.ts';

let a: ContainerHost;
let b: ContainerHost;
let d: ContainerHost;

useLab(async (lab) => {
  [a, b, d] = await threeHosts(lab);
});
afterAll(() => Promise.all([a, b, d].map((plane) => plane[Symbol.asyncDispose]())));

interface Device {
  readonly ifname: string;
  readonly ifindex: number;
  readonly mtu: number;
  readonly address: string;
  readonly linkinfo: { readonly info_data: Readonly<Record<string, unknown>> };
}

async function devices(host: Namespace): Promise<readonly Device[]> {
  return JSON.parse((await host.ip('-d -json link show type vxlan')) || '[]');
}

/** The only vxlan device of a host. */
async function device(host: Namespace): Promise<Device> {
  const found = await devices(host);
  expect(found).toHaveLength(1);
  return found[0] as Device;
}

const program = (backend: object): Promise<void> => programAll([a, b, d], backend);

async function reaches(to: string, size = 56): Promise<boolean> {
  return (await ping(a.container, to, { size, dontFragment: true })).received === 1;
}

async function expectAllReached(): Promise<void> {
  expect([await reaches('10.5.2.2'), await reaches('10.5.4.2')]).toEqual([true, true]);
}

test('the VXLAN device defaults to VNI 1, port 8472, no parent, no learning, and link MTU minus overhead', async () => {
  await program({ Type: 'vxlan' });
  const { ifname, mtu, address, linkinfo } = await device(a.host);
  expect([ifname, mtu, address]).toEqual(['flannel.1', 1450, vtepMac(nodeIdOf(1))]);
  expect(linkinfo.info_data).toMatchObject({ id: 1, port: 8472, local: '10.99.1.11', learning: false });
  for (const absent of ['link', 'gbp']) expect(linkinfo.info_data).not.toHaveProperty(absent);
  await expectAllReached();
});

test('the configured VNI and Port apply to the VXLAN device and its frames', async () => {
  await program({ Type: 'vxlan', VNI: 4242, Port: 4790 });
  const { ifname, linkinfo } = await device(a.host);
  expect([ifname, linkinfo.info_data['id'], linkinfo.info_data['port']]).toEqual([
    'flannel.4242',
    4242,
    4790,
  ]);
  // Counts the frames that arrive for that port with that VNI (24 bits, 4 bytes into the VXLAN header).
  const rule = 'table netdev wire { chain c { type filter hook ingress device eth0 priority 0;';
  await d.host.run(['nft', `${rule} udp dport 4790 @th,96,24 4242 counter; }; }`]);
  await expectAllReached();
  expect(await d.host.run(['nft', 'list', 'table', 'netdev', 'wire'])).toMatch(/packets [1-9]/);
  await d.host.run(['nft', 'delete', 'table', 'netdev', 'wire']);
});

test('changing the VNI moves everything to a new device and removes the old one', async () => {
  await program({ Type: 'vxlan', VNI: 7 });
  await program({ Type: 'vxlan', VNI: 8 });
  expect((await device(a.host)).ifname).toBe('flannel.8');
  await expectAllReached();
});

// The kernel can change only some parameters of an existing device.
test.each([
  ['Port', { Port: 4790 }, { port: 4790 }, 'made anew'],
  ['GBP', { GBP: true }, { gbp: true }, 'made anew'],
  ['Learning', { Learning: true }, { learning: true }, 'kept'],
  ['MTU', { MTU: 1400 }, {}, 'kept'],
])(
  'the VXLAN device keeps its MAC and peers when %s is changed and changed back',
  async (_, options, info, fate) => {
    await program({ Type: 'vxlan' });
    const before = await device(a.host);
    await program({ Type: 'vxlan', ...options });
    const after = await device(a.host);
    expect(after.linkinfo.info_data).toMatchObject(info);
    expect(after.address).toBe(before.address);
    expect(after.ifindex === before.ifindex ? 'kept' : 'made anew').toBe(fate);
    const peers = await a.host.run(['bridge', 'fdb', 'show', 'dev', 'flannel.1']);
    for (const { number, address } of LEASES.slice(1))
      expect(peers).toContain(`${vtepMac(nodeIdOf(number))} dst ${address}`);
    await expectAllReached();
    await program({ Type: 'vxlan' });
    expect((await device(a.host)).linkinfo.info_data).toMatchObject({ port: 8472, learning: false });
    await expectAllReached();
  },
);

test('a VXLAN device that was recreated with other parameters is repaired', async () => {
  await program({ Type: 'vxlan' });
  const { address } = await device(a.host);
  const lines = [
    'link delete flannel.1',
    `link add flannel.1 address ${address} type vxlan id 1 dstport 4790 dev eth0 local 10.99.1.11`,
  ];
  await a.repairedAfter(() => configureAtOnce(a.host, lines));
  expect((await device(a.host)).linkinfo.info_data).toMatchObject({ port: 8472, learning: false });
  await expectAllReached();
});

test('the outer packets of 2,000 flows take at most 256 conntrack entries', async () => {
  await program({ Type: 'vxlan' });
  await a.host.run([
    'nft',
    'table ip track { chain c { type filter hook output priority 0; ct state new; }; }',
  ]);
  const send = `const socket = dgram.createSocket('udp4');
    const next = (port) => (port < 3000 ? socket.send('', port, '10.5.2.2', () => next(port + 1)) : socket.close());
    next(1000);`;
  await a.container.run([process.execPath, '-e', send]);

  const entries = await a.host.run(['cat', '/proc/net/nf_conntrack']);
  const outer = entries.match(/src=10\.99\.1\.11 dst=10\.99\.1\.12 sport=\d+ dport=8472/g) ?? [];
  expect((await device(a.host)).linkinfo.info_data['port_range']).toEqual({ low: 60_672, high: 60_927 });
  expect(outer.length).toBeGreaterThan(200);
  expect(outer.length).toBeLessThanOrEqual(256);
  await a.host.run(['nft', 'delete', 'table', 'ip', 'track']);
});

test("a device with the kernel's default source ports, as from flannel or an older release, is kept", async () => {
  await program({ Type: 'vxlan' });
  const { address } = await device(a.host);
  const lines = [
    'link delete flannel.1',
    `link add flannel.1 index 900 address ${address} type vxlan id 1 dstport 8472 local 10.99.1.11`,
  ];
  await a.repairedAfter(() => configureAtOnce(a.host, lines));

  const { ifindex, linkinfo } = await device(a.host);
  expect([ifindex, linkinfo.info_data['port_range']]).toEqual([900, { low: 0, high: 0 }]);
  await expectAllReached();
});

test('the configured MTU limits outer packets: a packet that fits passes, one byte more does not', async () => {
  await program({ Type: 'vxlan', MTU: 1400 });
  expect((await device(a.host)).mtu).toBe(1350);
  expect([await reaches('10.5.4.2', 1322), await reaches('10.5.4.2', 1323)]).toEqual([true, false]);
});

test('DirectRouting goes directly on the L2, and through the tunnel behind the router', async () => {
  await program({ Type: 'vxlan', DirectRouting: true });
  const routes = await a.host.ip('route show proto 139');
  expect(routes).toMatch(/^10\.5\.2\.0\/24 via 10\.99\.1\.12 dev eth0 /m);
  expect(routes).toMatch(/^10\.5\.4\.0\/24 via 10\.5\.4\.0 dev flannel\.1 .*onlink/m);
  await expectAllReached();
  await program({ Type: 'vxlan' });
  expect(await a.host.ip('route show proto 139')).not.toContain('dev eth0');
  await expectAllReached();
});

test('host-gw without fallback has no device, uses lo for its address, and cannot reach routed peers', async () => {
  await program({ Type: 'host-gw', Fallback: 'none' });
  expect(await devices(a.host)).toEqual([]);
  expect(await a.host.ip('-brief address show dev lo')).toContain('10.5.1.0/32');
  expect([await reaches('10.5.2.2'), await reaches('10.5.4.2')]).toEqual([true, false]);
  // The base address answers on `lo` as it does on a device.
  expect(await ping(d.host, '10.5.4.0')).toMatchObject({ received: 1 });
  await program({ Type: 'host-gw' });
  expect(await a.host.ip('-brief address show dev lo')).not.toContain('10.5.1.0/32');
  await expectAllReached();
});

test('the alloc backend leaves nothing in the kernel', async () => {
  await program({ Type: 'vxlan' });
  await program({ Type: 'alloc' });
  expect(await devices(a.host)).toEqual([]);
  expect(await a.host.ip('route show proto 139')).toBe('');
  expect(await a.host.ip('address show to 10.5.1.0/32')).toBe('');
});

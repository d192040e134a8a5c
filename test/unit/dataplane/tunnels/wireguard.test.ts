/** From the leases of an encrypted network to the operations for the kernel. test/guest/vm has a kernel that carries them out. */
import { expect, test } from 'vitest';
import { wireguardDelta } from '../../../../src/dataplane/kernel/delta.ts';
import { Reconciler } from '../../../../src/dataplane/kernel/reconciler.ts';
import type { SelectedPath } from '../../../../src/dataplane/paths/path-setup.ts';
import { render } from '../../../../src/dataplane/render.ts';
import { tunnelOf } from '../../../../src/dataplane/tunnels/tunnel-of.ts';
import { wireguardDevice } from '../../../../src/dataplane/tunnels/wireguard.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ActualWireguard } from '../../../../src/linux/kernel.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { lease, networkConfig, nodeIdOf } from '../../../support/samples/leases.ts';
import { siteLease } from '../../../support/samples/sites.ts';

const config = networkConfig({ Type: 'wireguard' });
const options = { ListenPort: 51820, Mode: 'ipv4', MTU: 0, PersistentKeepaliveInterval: 0 } as const;
const keyPair = { publicKey: 'key 1', privateKey: 'secret' };

function host(number: number, publicKey = `key ${number}`) {
  const plain = lease({ number, address: `10.99.1.1${number}` }, config.Backend);
  return { ...plain, attributes: { ...plain.attributes, wireguard: { publicKey, salt: null } } };
}

/** Host 2 is on the L2 and has a direct path, host 3 has the tunnel. */
function rendered(Encryption: 'wireguard' | 'sites') {
  const own = host(1);
  const paths: [string, SelectedPath][] = [
    ['10.5.2.0/24', { kind: 'direct', mtus: { direct: 1500, wireguard: 1440 } }],
    ['10.5.3.0/24', { kind: 'wireguard', mtus: { wireguard: 1440 } }],
  ];
  const wanted = render({
    leases: { index: 1, config: { ...config, Encryption }, own, peers: [host(2), host(3)], memberIps: [] },
    ...{ own, keyPair, engine: null, counted: [], macs: new Map(), bridges: new Map() },
    host: { iface: 'eth0', index: 2, address: toIp('10.99.1.11'), address6: null, mtu: 1500 },
    paths: new Map(paths.map(([subnet, path]) => [toCidr(subnet), path])),
    onLink: new Set([toIp('10.99.1.12')]),
    options: { ipMasq: false, ipMasqFullyRandomDisable: false, iptablesForwardRules: true, fastPath: false },
  });
  const clear = [...wanted.kernel.routes, ...(wanted.firewall?.peers ?? [])].filter(
    ({ iface }) => iface !== null && iface !== 'flannel-wg',
  );
  return {
    ...wanted,
    clear: clear.map((entry) => ('dst' in entry ? `to ${entry.dst}` : `from ${entry.subnet}`)),
  };
}

test('no traffic passes in clear text, even on a path selected before encryption was enabled', () => {
  const { kernel, firewall, subnetFile, clear } = rendered('wireguard');
  expect([clear, kernel.devices]).toEqual([[], []]);
  expect([kernel.wireguard?.mtu, subnetFile.mtu, firewall?.clamps]).toEqual([
    1440,
    1500,
    [{ subnet: '10.5.3.0/24', mtu: 1440 }],
  ]);
});

test('with encryption set to "sites", only a peer on the same L2 bypasses the tunnel', () => {
  expect(rendered('sites').clear).toEqual(['to 10.5.2.0/32', 'to 10.5.2.0/24', 'from 10.5.2.0/24']);
});

test('the kernel gets one device with all peers, and routes through it without a gateway', () => {
  const { kernel, firewall } = rendered('wireguard');
  const peers = [2, 3].map((number) => ({
    publicKey: `key ${number}`,
    endpoint: { ip: `10.99.1.1${number}`, port: 51820 },
    allowedIps: [`10.5.${number}.0/24`],
    presharedKey: null,
    keepaliveSeconds: 0,
  }));
  expect(kernel.wireguard).toEqual({ name: 'flannel-wg', mtu: 1440, port: 51820, keyPair, peers });
  expect(kernel).toMatchObject({
    addresses: [{ iface: 'lo', address: '10.5.1.0/32' }],
    neighbours: [],
    fdb: [],
  });
  const route = {
    type: 'unicast',
    via: null,
    iface: 'flannel-wg',
    onlink: false,
    src: '10.5.1.0',
    mtu: null,
    metric: 6473,
  };
  expect(kernel.routes.filter(({ type }) => type === 'unicast')).toEqual([
    { ...route, table: 255, tos: 0x0c, dst: '10.5.2.0/32' },
    { ...route, table: 255, tos: 0x0c, dst: '10.5.3.0/32' },
    { ...route, table: 254, dst: '10.5.3.0/24' },
  ]);
  expect(firewall?.families.map(({ tunnel, clearTextPeers }) => [tunnel, clearTextPeers])).toEqual([
    [{ device: 'flannel-wg' }, []],
  ]);
  expect(rendered('sites').firewall?.families[0]?.clearTextPeers).toEqual(['10.99.1.12']);
});

test('status shows the WireGuard settings of a peer, and keeps the field vxlan as an impossible path', () => {
  const path = { state: 'proven', rttMs: 1, loss: 0, mtu: 1440, reason: null } as const;
  expect(tunnelOf(config)?.statusFields(host(2), path)).toEqual({
    vxlan: { state: 'impossible', rttMs: null, loss: null, mtu: null, reason: expect.any(String) },
    wireguard: { ...path, publicKey: 'key 2', endpoint: '10.99.1.12:51820', allowedIps: ['10.5.2.0/24'] },
  });
});

test('a kernel without WireGuard is one problem, which names the module', async () => {
  await using reconciler = new Reconciler({ kernel: new FakeKernel(), nodeId: nodeIdOf(1) });
  reconciler.setDesired(rendered('wireguard').kernel);
  await reconciler.sync();
  expect(reconciler.problems).toMatchObject([
    { code: 'wireguard-unavailable', fix: expect.stringContaining('modprobe') },
  ]);
});

const device = (...leases: ReturnType<typeof host>[]) =>
  wireguardDevice(options, keyPair, host(1), leases, 1500);

function inKernel({ port, peers }: ReturnType<typeof device>): ActualWireguard {
  return {
    publicKey: keyPair.publicKey,
    port,
    peers: peers.map((peer) => ({ ...peer, presharedKeyDigest: null, receivedBytes: 0 })),
  };
}

test('a key change updates only that WireGuard peer, and adds the new key before removing the old', () => {
  expect(wireguardDelta(device(host(2), host(3, 'new')), inKernel(device(host(2), host(3))))).toMatchObject([
    { kind: 'wireguard-peer-set', peer: { publicKey: 'new', allowedIps: ['10.5.3.0/24'] } },
    { kind: 'wireguard-peer-delete', publicKey: 'key 3' },
  ]);
});

test('a host that changes subnet has both as WireGuard allowed IPs until it releases the old one', () => {
  const moving = device(host(2), { ...host(2), subnet: toCidr('10.5.9.0/24') });
  expect(wireguardDelta(moving, inKernel(device(host(2))))).toMatchObject([
    { peer: { allowedIps: ['10.5.2.0/24', '10.5.9.0/24'] }, replaceAllowedIps: false },
  ]);
  expect(wireguardDelta(device(host(2)), inKernel(moving))).toMatchObject([{ replaceAllowedIps: true }]);
});

/** The kernel's state after the only peer has roamed. */
function roamed(wanted: ReturnType<typeof device>): ActualWireguard {
  return inKernel({ ...wanted, peers: wanted.peers.map((peer) => ({ ...peer, endpoint: LEARNED })) });
}

const LEARNED = { ip: toIp('198.51.100.7'), port: 40_000 };

test('an endpoint that WireGuard has learned is kept, also when other settings of the peer change', () => {
  const wanted = device(host(2));
  expect(wireguardDelta(wanted, roamed(wanted))).toEqual([]);
  const moving = device(host(2), { ...host(2), subnet: toCidr('10.5.9.0/24') });
  expect(wireguardDelta(moving, roamed(wanted))).toMatchObject([{ setEndpoint: false }]);
});

test('a peer keeps its learned endpoint when it changes its key', () => {
  expect(wireguardDelta(device(host(2, 'new')), roamed(device(host(2))))[0]).toMatchObject({
    peer: { publicKey: 'new', endpoint: LEARNED },
    setEndpoint: true,
  });
});

test('another port for the network resets every endpoint', () => {
  const wanted = device(host(2));
  expect(wireguardDelta(wanted, { ...roamed(wanted), port: 4500 })[1]).toMatchObject({
    peer: { endpoint: { ip: '10.99.1.12', port: 51820 } },
    setEndpoint: true,
  });
});

test('a host behind NAT sends keepalives, and starts at the local address of a peer behind the same router', () => {
  const own = siteLease({ number: 1, publicIp: '203.0.113.1', localIp: '192.168.1.50' });
  const peers = [
    siteLease({ number: 2, publicIp: '203.0.113.1', localIp: '192.168.1.51' }),
    siteLease({ number: 3, publicIp: '203.0.113.3', localIp: '192.168.1.52' }),
    siteLease({ number: 4, publicIp: '203.0.113.4' }),
  ];
  const entries = wireguardDevice(options, keyPair, own, peers, 1500).peers;
  expect(entries.map(({ endpoint, keepaliveSeconds }) => [endpoint.ip, keepaliveSeconds])).toEqual([
    ['192.168.1.51', 20],
    ['203.0.113.3', 20],
    ['203.0.113.4', 5],
  ]);
});

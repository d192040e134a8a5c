/** From the leases of an encrypted network to the operations for the kernel. test/vm has a kernel that carries them out. */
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
import { FakeKernel } from '../../../support/fake-kernel.ts';
import { lease, networkConfig, nodeIdOf } from '../../../support/leases.ts';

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
    { ...route, table: 6474, dst: '10.5.2.0/32' },
    { ...route, table: 6474, dst: '10.5.3.0/32' },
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

const device = (...leases: ReturnType<typeof host>[]) => wireguardDevice(options, keyPair, leases, 1500);

function inKernel({ port, peers }: ReturnType<typeof device>): ActualWireguard {
  return {
    publicKey: keyPair.publicKey,
    port,
    peers: peers.map((peer) => ({ ...peer, presharedKeyDigest: null })),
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

test("a peer's NAT-assigned port is kept while keepalives are on, until another port is configured", () => {
  const changes = (PersistentKeepaliveInterval: number, port: number) => {
    const wanted = wireguardDevice({ ...options, PersistentKeepaliveInterval }, keyPair, [host(2)], 1500);
    const peers = wanted.peers.map((peer) => ({ ...peer, endpoint: { ...peer.endpoint, port: 40_000 } }));
    return wireguardDelta(wanted, inKernel({ ...wanted, peers, port })).filter(
      ({ kind }) => kind === 'wireguard-peer-set',
    ).length;
  };
  expect([changes(25, 51820), changes(0, 51820), changes(25, 4500)]).toEqual([0, 1, 1]);
});

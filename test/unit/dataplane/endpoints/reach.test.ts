/** What a relay and a proved local address do to the paths, the routes and the firewall. */
import { expect, test } from 'vitest';
import type { Lease } from '../../../../src/cluster/state/leases/lease.ts';
import { leaseSide } from '../../../../src/cluster/state/leases/lease.ts';
import { routedLocalAddresses } from '../../../../src/dataplane/paths/next-hop.ts';
import {
  type PathSetup,
  PUBLIC_REACH,
  pathTarget,
  type Reach,
} from '../../../../src/dataplane/paths/path-setup.ts';
import { render } from '../../../../src/dataplane/render.ts';
import { tunnelOf } from '../../../../src/dataplane/tunnels/tunnel-of.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { type Family, toIp } from '../../../../src/lib/net/ip.ts';
import { ROUTE_PROTOCOL } from '../../../../src/linux/ownership.ts';
import { ENCRYPTED, siteLease } from '../../../support/samples/sites.ts';

const config = { ...ENCRYPTED, Encryption: 'sites' } as const;
const own = siteLease({ number: 1, publicIp: '203.0.113.1', localIp: '192.168.1.50' });
const peer = siteLease({ number: 2, publicIp: '203.0.113.1', localIp: '192.168.1.51' });
const [subnet, local] = [toCidr('10.5.2.0/24'), toIp('192.168.1.51')];
const localAddresses = new Map([[subnet, local]]);

function pathsWith(reach: Partial<Reach>, to: Lease = peer, family: Family = 4): readonly PathSetup[] {
  const side = leaseSide(to, family);
  if (side === null) return [];
  const input = { config, tunnel: tunnelOf(config), linkMtu: 1500, peer: to, side };
  return pathTarget({ ...input, lookup: { direct: true }, reach: { ...PUBLIC_REACH, ...reach } }).paths;
}

test('the direct path to a peer behind NAT leads to its proved local address, and never to its router', () => {
  expect(pathsWith({})[0]).toMatchObject({ possible: false, reason: expect.stringContaining('behind NAT') });
  expect(pathsWith({ localAddresses })[0]).toMatchObject({ possible: true, via: local });
});

test.each([4, 6] as const)('an IPv%i address that a peer behind NAT only claims is no next hop', (family) => {
  const attributes = { ...peer.attributes, publicIp: local, publicIpv6: toIp('2001:db8::51') };
  const claimant = { ...peer, ipv6Subnet: toCidr('fd05:0:0:2::/64'), attributes };
  expect(pathsWith({}, claimant, family)[0]).toMatchObject({ possible: false });
  expect(pathsWith({ localAddresses }, claimant, family)[0]).toMatchObject({ possible: true });
});

test('a relayed packet fits into the narrower leg with its padding', () => {
  const mtuThrough = (linkMtu: number): unknown => {
    const plain = siteLease({ number: 3, publicIp: '203.0.113.3' });
    const relay: Lease = { ...plain, attributes: { ...plain.attributes, linkMtu } };
    return pathsWith({ relays: new Map([[peer.nodeId, relay]]) })[1];
  };
  expect([9000, 1400].map(mtuThrough)).toMatchObject([{ mtu: 1376 }, { mtu: 1280 }]);
});

test('a proved local address enters the routes and the firewall, and a restarted agent finds it in the routes', () => {
  const { kernel, firewall } = render({
    leases: { index: 1, config, own, peers: [peer], memberIps: [] },
    ...{ own, localAddresses, keyPair: null, engine: null, counted: [], macs: new Map(), bridges: new Map() },
    host: { iface: 'eth0', index: 2, address: toIp('192.168.1.50'), address6: null, mtu: 1500 },
    paths: new Map([[subnet, { kind: 'direct', mtus: { direct: 1500, wireguard: 1440 } }]]),
    onLink: new Set([local]),
    options: { ipMasq: false, ipMasqFullyRandomDisable: false, iptablesForwardRules: true, fastPath: false },
  });
  expect(kernel.routes.find(({ dst }) => dst === subnet)?.via).toBe(local);
  expect(firewall?.families).toMatchObject([{ memberIps: [local], clearTextPeers: [local] }]);
  expect(firewall?.peers).toContainEqual({ subnet, iface: 'eth0', mac: null });
  const routes = kernel.routes.map((route) => ({ ...route, protocol: ROUTE_PROTOCOL, plain: true }));
  expect(routedLocalAddresses([peer], routes)).toEqual(localAddresses);
});

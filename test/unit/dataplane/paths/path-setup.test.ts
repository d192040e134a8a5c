import { expect, test } from 'vitest';
import { leaseSide } from '../../../../src/cluster/state/leases/lease.ts';
import { type DirectLookup, type PathSetup, pathTarget } from '../../../../src/dataplane/paths/path-setup.ts';
import { tunnelOf } from '../../../../src/dataplane/tunnels/tunnel-of.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';

const behindRouter: DirectLookup = { direct: false, reason: '10.98.0.2 is behind the router 10.99.1.1' };
const onLink: DirectLookup = { direct: true };
const direct = { kind: 'direct', possible: true, via: '10.98.0.2', mtu: 1500 };
const tunnel = { kind: 'vxlan', possible: true, via: '10.98.0.2', mtu: 1450 };

function target(
  backend: object,
  lookup: DirectLookup | undefined,
  peerBackend: object = backend,
  [linkMtu, peerMtu] = [1500, 1500],
): Record<'direct' | 'tunnel', PathSetup | undefined> {
  const plain = lease({ number: 2, address: '10.98.0.2' }, networkConfig(peerBackend).Backend);
  const peer = { ...plain, attributes: { ...plain.attributes, linkMtu: peerMtu } };
  const side = leaseSide(peer, 4);
  if (side === null) throw new Error('no IPv4');
  const config = networkConfig(backend);
  const { subnet, paths } = pathTarget({ config, tunnel: tunnelOf(config), linkMtu, peer, side, lookup });
  expect([subnet, paths.length]).toEqual(['10.5.2.0/24', 2]);
  return { direct: paths[0], tunnel: paths[1] };
}

function impossible(reason: string, wanted = true): object {
  return { possible: false, wanted, reason };
}

test('a path is possible if the configuration wants it and the route lookup allows it', () => {
  const inTunnel = impossible('the network configuration sends every packet through the tunnel', false);
  const noFallback = impossible('the network configuration allows no tunnel ("Fallback": "none")', false);
  const none = impossible('the alloc backend sets up no paths', false);
  const behind = impossible(behindRouter.direct ? '' : behindRouter.reason);
  expect(target({ Type: 'host-gw' }, onLink)).toEqual({ direct, tunnel });
  expect(target({ Type: 'host-gw' }, behindRouter)).toMatchObject({ direct: behind, tunnel });
  expect(target({ Type: 'host-gw' }, undefined).direct).toMatchObject(
    impossible('the route to the peer has not been looked up yet'),
  );
  expect(target({ Type: 'host-gw', Fallback: 'none' }, onLink)).toMatchObject({ direct, tunnel: noFallback });
  expect(target({ Type: 'vxlan' }, onLink)).toMatchObject({ direct: inTunnel, tunnel });
  expect(target({ Type: 'vxlan', DirectRouting: true }, onLink)).toMatchObject({ direct, tunnel });
  expect(target({ Type: 'alloc' }, onLink)).toMatchObject({ direct: none, tunnel: none });
});

test('a peer that announces an address of this host cannot be reached at all', () => {
  const reason = 'it advertises 10.98.0.2, which is an address of this host';
  expect(target({ Type: 'host-gw' }, { direct: false, reason, isUnusable: true })).toMatchObject({
    direct: impossible(reason),
    tunnel: impossible(reason),
  });
});

test('a peer that publishes no tunnel device cannot be reached over VXLAN', () => {
  expect(target({ Type: 'vxlan' }, onLink, { Type: 'alloc' }).tunnel).toMatchObject(
    impossible('the peer has no VXLAN device'),
  );
});

test.each([
  [{ Type: 'host-gw' }, 1500, 9000, [1500, 1450]],
  [{ Type: 'host-gw' }, 9000, 1500, [1500, 1450]],
  [{ Type: 'host-gw' }, 9000, 9000, [9000, 8950]],
  [{ Type: 'host-gw', MTU: 1400 }, 1500, 1500, [1500, 1350]],
])(
  'with %o and link MTUs of %i and %i, the paths have the MTUs %o',
  (backend, own, peer, [ofDirect, ofTunnel]) => {
    expect(target(backend, onLink, backend, [own, peer])).toMatchObject({
      direct: { mtu: ofDirect },
      tunnel: { mtu: ofTunnel },
    });
  },
);

test('a network that encrypts everything has no direct path, and no tunnel to a peer without a key', () => {
  expect(target({ Type: 'wireguard' }, onLink)).toEqual({
    direct: { kind: 'direct', ...impossible('the network configuration encrypts every packet', false) },
    tunnel: { kind: 'wireguard', ...impossible('the peer has not announced a WireGuard key') },
  });
});

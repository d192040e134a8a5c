import { expect, test } from 'vitest';
import { leaseSide } from '../../../../src/cluster/state/lease.ts';
import {
  type DirectLookup,
  type PathTarget,
  pathTarget,
} from '../../../../src/dataplane/paths/path-setup.ts';
import { lease, networkConfig } from '../../../support/leases.ts';

const behindRouter: DirectLookup = { direct: false, reason: '10.98.0.2 is behind the router 10.99.1.1' };
const onLink: DirectLookup = { direct: true };
const mtus = { direct: 1500, tunnel: 1450 };
const direct = { possible: true, via: '10.98.0.2', mtu: 1500 };
const tunnel = { possible: true, via: '10.98.0.2', mtu: 1450 };

function target(backend: object, proof: DirectLookup | undefined, peerBackend: object = backend): PathTarget {
  const peer = lease({ number: 2, address: '10.98.0.2' }, networkConfig(peerBackend).Backend);
  const side = leaseSide(peer, 4);
  if (side === null) throw new Error('no IPv4');
  return pathTarget(networkConfig(backend), side, proof, mtus);
}

function impossible(reason: string, wanted = true): object {
  return { possible: false, wanted, reason };
}

test('a path is possible if the configuration wants it and the route lookup allows it', () => {
  const inTunnel = impossible('the network configuration sends every packet through the tunnel', false);
  const noFallback = impossible('the network configuration allows no tunnel ("Fallback": "none")', false);
  const none = impossible('the alloc backend sets up no paths', false);
  const behind = impossible(behindRouter.direct ? '' : behindRouter.reason);
  expect(target({ Type: 'host-gw' }, onLink)).toEqual({ subnet: '10.5.2.0/24', direct, tunnel });
  expect(target({ Type: 'host-gw' }, behindRouter)).toMatchObject({ direct: behind, tunnel });
  expect(target({ Type: 'host-gw' }, undefined).direct).toEqual(
    impossible('the route to the peer is not looked up yet'),
  );
  expect(target({ Type: 'host-gw', Fallback: 'none' }, onLink)).toMatchObject({ direct, tunnel: noFallback });
  expect(target({ Type: 'vxlan' }, onLink)).toMatchObject({ direct: inTunnel, tunnel });
  expect(target({ Type: 'vxlan', DirectRouting: true }, onLink)).toMatchObject({ direct, tunnel });
  expect(target({ Type: 'alloc' }, onLink)).toMatchObject({ direct: none, tunnel: none });
});

test('a peer that announces an address of this host cannot be reached at all', () => {
  const reason = 'it announces 10.98.0.2, which is an address of this host itself';
  expect(target({ Type: 'host-gw' }, { direct: false, reason, isUnusable: true })).toMatchObject({
    direct: impossible(reason),
    tunnel: impossible(reason),
  });
});

test('a peer that publishes no device cannot be reached by vxlan', () => {
  expect(target({ Type: 'vxlan' }, onLink, { Type: 'alloc' }).tunnel).toEqual(
    impossible('the peer has no vxlan device'),
  );
});

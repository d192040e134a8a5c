import { expect, test } from 'vitest';
import { PeerBonds } from '../../../../src/dataplane/firewall/peer-bonds.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Mac } from '../../../../src/lib/net/mac.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';
import { lease } from '../../../support/samples/leases.ts';

const ADDRESS = toIp('192.0.2.2');
const SECOND_CARD = '02:00:00:00:00:02' as Mac;
const RESOLVED = new Map([[ADDRESS, '02:00:00:00:00:01' as Mac]]);
const { Backend } = configOf('{"Network":"10.5.0.0/16"}');
const peer = lease({ number: 2, address: ADDRESS }, Backend);
const moved = lease({ number: 2, address: toIp('192.0.2.3') }, Backend);

test.each([
  ['left', []],
  ['moved', [moved]],
])("a bond's MACs are no longer accepted at the address of a peer that has %s", async (_, peers) => {
  const bonds = new PeerBonds({ defaultRoutes: async () => [], neighboursOn: async () => new Map() });
  bonds.setPeers([peer], undefined);
  bonds.setAnnounced(new Map([[peer.nodeId, [SECOND_CARD]]]));
  await bonds.update('eth0', RESOLVED);
  expect([...bonds.accepted]).toEqual([[ADDRESS, [SECOND_CARD]]]);

  bonds.setPeers(peers, undefined);
  await bonds.update('eth0', RESOLVED);
  expect([...bonds.accepted]).toEqual([]);
});

/** The tables of forwarded ports, with all their optional parts. */
import type { ForwardedPort } from '../../../src/cluster/state/ports/forwarded-ports.ts';
import { parseMappings, singlePort } from '../../../src/config/ports.ts';
import { transitLayout } from '../../../src/dataplane/transit/layout.ts';
import { transitTable } from '../../../src/dataplane/transit/transit-table.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Table } from '../../../src/linux/firewall/nft/nft-description.ts';
import { entryTables } from '../../../src/services/ports/entry-table.ts';
import { networkConfig, nodeIdOf, snapshot } from './leases.ts';

const TARGETS = ['247.0.32.1', '247.0.48.1'].map(toIp);
const FORWARD = { targetPort: null, isLocal: false, addresses: TARGETS, isRetried: true };

export const ENTRY_SAMPLE: readonly Table[] = entryTables(
  [
    { ...FORWARD, ...singlePort('tcp', 80), isLocal: true },
    { ...FORWARD, ...singlePort('tcp', 2222), targetPort: 22 },
    { ...FORWARD, ...singlePort('udp', 5353), targetPort: 53, addresses: TARGETS.slice(1) },
    { ...FORWARD, ...singlePort('udp', 19132), addresses: [] },
    { ...FORWARD, protocol: 'tcp', first: 27015, last: 27030 },
  ],
  [toIp('10.5.1.0')],
);

export function transitSample(): readonly Table[] {
  const own = { number: 1, address: '192.0.2.11' };
  const hosts = [own, { number: 2, address: '192.0.2.12' }, { number: 3, address: '192.0.2.13' }];
  const list = parseMappings(['80', '27015-27030/udp']).map(
    (mapping): ForwardedPort => ({ ...mapping, on: 'all', to: [1, 2].map(nodeIdOf) }),
  );
  const slots = hosts.map(({ number }) => ({ nodeId: nodeIdOf(number), slot: number }));
  const layout = transitLayout({
    ...snapshot(networkConfig({ Type: 'host-gw' }), own, hosts),
    ports: { list, slots },
  });
  if (layout === null) throw new Error('the sample has no tunnel');
  const rules = {
    vxlan: layout.device,
    peers: layout.peers.map((peer) => ({ ...peer, pathMtu: 1450 })),
    address: toIp(own.address),
    network: toCidr('10.5.0.0/16'),
    targetAddresses: [toIp('192.0.2.12')],
    bridges: ['mail0'],
    uplinks: ['eth0'],
    sourceRoutes: [{ iface: 'eth1', address: toIp('203.0.113.42'), table: 100, mark: 0x0200_1000 }],
  };
  return [transitTable(rules)];
}

/** The leases of host 1 among four, with forwarded ports. Host N has the slot N and the subnet 10.5.N.0/24. */
import type { Lease, LeaseSnapshot } from '../../../src/cluster/state/leases/lease.ts';
import type { ForwardedPort } from '../../../src/cluster/state/ports/forwarded-ports.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';
import { parseMappings } from '../../../src/config/ports.ts';
import { networkConfig, nodeIdOf, snapshot } from './leases.ts';

export type Leases = LeaseSnapshot<NetworkConfig>;

export const OWN = { number: 1, address: '192.0.2.11' };
const HOSTS = [1, 2, 3, 4].map((number) => ({ number, address: `192.0.2.1${number}` }));

export const WITHOUT_PORTS: Leases = snapshot(networkConfig({ Type: 'host-gw' }), OWN, HOSTS);

/** As `port add`, with the hosts as numbers. */
export function forwarded(
  port: string,
  on: 'all' | readonly number[],
  to: readonly number[],
): readonly ForwardedPort[] {
  const hosts = { on: on === 'all' ? on : on.map(nodeIdOf), to: to.map(nodeIdOf) };
  return parseMappings(port.split(' ')).map((mapping) => ({ ...mapping, ...hosts }));
}

/** `slots` are those of the hosts from 1 on; a host with null has none. */
export function leasesWith(
  list: readonly ForwardedPort[],
  slots: readonly (number | null)[] = [1, 2, 3, 4],
): Leases {
  const assigned = slots.flatMap((slot, index) =>
    slot === null ? [] : { nodeId: nodeIdOf(index + 1), slot },
  );
  return { ...WITHOUT_PORTS, ports: { list, slots: assigned } };
}

export function withPeerChanged(
  leases: Leases,
  host: number,
  change: (lease: Lease) => Partial<Lease>,
): Leases {
  const peers = leases.peers.map((peer) =>
    peer.nodeId === nodeIdOf(host) ? { ...peer, ...change(peer) } : peer,
  );
  return { ...leases, peers };
}

/** Builds leases and lease snapshots like those of the state machine, for tests of the data plane. */

import { type Lease, type LeaseSnapshot, toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import { vtepMac } from '../../../src/cluster/state/leases/vtep-mac.ts';
import { type NodeId, toNodeId } from '../../../src/cluster/state/members/node-id.ts';
import type { BackendConfig, NetworkConfig } from '../../../src/config/network-config.ts';
import { parseNetworkConfig } from '../../../src/config/network-config.ts';
import { hasVxlan } from '../../../src/dataplane/tunnels/vxlan.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

export interface LeaseHost {
  /** The host's number: the third byte of its subnet, and the tail of its node id. */
  readonly number: number;
  readonly address: string;
  readonly linkMtu?: number;
}

export function nodeIdOf(number: number): NodeId {
  return toNodeId(number.toString(16).padStart(8, '0').repeat(4));
}

/** Parses a configuration. `backend` is the value of the key `Backend`, such as `{ Type: 'vxlan' }`. */
export function networkConfig(backend: object, network = '10.5.0.0/16'): NetworkConfig {
  const parsed = parseNetworkConfig(JSON.stringify({ Network: network, Backend: backend }));
  if (!parsed.ok) throw new Error(parsed.refusal.text);
  return parsed.config;
}

export function lease({ number, address, linkMtu = 1500 }: LeaseHost, backend: BackendConfig): Lease {
  const nodeId = nodeIdOf(number);
  return {
    subnet: toCidr(`10.5.${number}.0/24`),
    ipv6Subnet: null,
    nodeId,
    attributes: {
      publicIp: toIp(address),
      publicIpv6: null,
      interfaceIp: toIp(address),
      linkMtu,
      backendType: backend.Type,
      backendData: hasVxlan(backend) ? { VNI: backend.VNI, VtepMAC: vtepMac(nodeId) } : null,
    },
    state: 'active',
    expiresAt: toClusterTime(86_400_000),
  };
}

/** The lease snapshot of the host `own`. `hosts` may include that host or not. */
export function snapshot(
  config: NetworkConfig,
  own: LeaseHost,
  hosts: readonly LeaseHost[],
): LeaseSnapshot<NetworkConfig> {
  return {
    index: 1,
    config,
    own: lease(own, config.Backend),
    peers: hosts.filter(({ number }) => number !== own.number).map((host) => lease(host, config.Backend)),
    memberIps: hosts.map(({ address }) => toIp(address)),
  };
}

/** The warnings about paths that pass pings, but no UDP probe. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { subnetsOf } from '../../cluster/state/leases/lease.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { type NetworkConfig, subnetRange } from '../../config/network-config.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import { type Cidr, cidrFamily } from '../../lib/net/cidr.ts';

interface PeerSubnet {
  readonly name: string;
  readonly subnet: Cidr;
}

/** The warnings about the direct paths that are ruled out: those that the tunnel has replaced, and those still in use. */
export function ruledOutProblems(
  { paths, snapshot }: Pick<DataPlane, 'paths' | 'snapshot'>,
  nameOf: (host: NodeId) => string,
): readonly Problem[] {
  if (snapshot === null) return [];
  const ruledOut = snapshot.peers.flatMap((lease) =>
    subnetsOf(lease)
      .filter((subnet) => paths.passesOnlyPings(subnet))
      .map((subnet) => ({ name: nameOf(lease.nodeId), subnet })),
  );
  return [false, true].flatMap((isBypassed) => {
    const alike = ruledOut.filter(
      ({ subnet }) => (paths.current.get(subnet)?.kind !== 'direct') === isBypassed,
    );
    return pingOnlyProblem(snapshot.config, alike, isBypassed);
  });
}

/** One warning for all these subnets; none if there are none. */
export function pingOnlyProblem(
  config: NetworkConfig,
  subnets: readonly PeerSubnet[],
  isBypassed: boolean,
): readonly Problem[] {
  if (subnets.length === 0) return [];
  const names = [...new Set(subnets.map(({ name }) => name))];
  const ranges = [
    ...new Set(subnets.flatMap(({ subnet }) => subnetRange(config, cidrFamily(subnet))?.network ?? [])),
  ];
  const { Backend: backend, Encryption: encryption = 'none' } = config;
  const isFallbackOptional = backend.Type === 'host-gw' && encryption === 'none';
  return [problem('path-passes-only-pings', { names, ranges, isBypassed, isFallbackOptional })];
}

/** Lists the peers' leases by address family, once for all parts of the data plane. Pure. */
import { type Lease, type LeaseSide, leaseSide } from '../cluster/state/leases/lease.ts';
import { cached } from '../lib/collections/immutable.ts';
import { FAMILIES } from '../lib/net/ip.ts';

interface PeerSide {
  readonly peer: Lease;
  readonly side: LeaseSide;
}

/** The IPv4 parts ("sides") of all peers' leases, then their IPv6 parts. */
export const peerSides = cached((peers: readonly Lease[]): readonly PeerSide[] => {
  const sides: PeerSide[] = [];
  for (const family of FAMILIES)
    for (const peer of peers) {
      const side = leaseSide(peer, family);
      if (side !== null) sides.push({ peer, side });
    }
  return sides;
});

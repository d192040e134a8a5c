/** What the addresses given to `join` tell about why nothing responds there. Pure. */
import type { Endpoint } from '../../../raft/index.ts';
import { privateAddress } from '../../api/problems/nat-fault.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';

/** The likely mistake if no contact responds; null if their addresses show none. */
export function addressHint(contacts: readonly Endpoint[], { addresses }: Interfaces): string | null {
  const isNeighbour = (ip: Ip): boolean =>
    addresses.some((own) => cidrContains(cidrOf(own.ip, own.prefixLength), ip));
  const ips = contacts.map(({ host }) => parseIp(host));
  const areElsewhere = ips.every((ip) => ip !== undefined && isPrivate(ip) && !isNeighbour(ip));
  return areElsewhere && ips[0] !== undefined ? privateAddress(ips[0]) : null;
}

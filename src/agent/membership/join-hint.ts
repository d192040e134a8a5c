/** Guesses from the addresses given to `join` why no host responds at them. Pure. */
import type { Endpoint } from '../../../raft/index.ts';
import { privateAddress } from '../../api/problems/nat-fault.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { cidrContains, cidrOf } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { isPrivate } from '../../lib/net/private-ranges.ts';

/** A hint for when no contact responds and all have private addresses outside this host's networks; otherwise null. */
export function addressHint(contacts: readonly Endpoint[], { addresses }: Interfaces): string | null {
  const isNeighbour = (ip: Ip): boolean =>
    addresses.some((own) => cidrContains(cidrOf(own.ip, own.prefixLength), ip));
  const ips = contacts.map(({ host }) => parseIp(host));
  const areElsewhere = ips.every((ip) => ip !== undefined && isPrivate(ip) && !isNeighbour(ip));
  return areElsewhere && ips[0] !== undefined ? privateAddress(ips[0]) : null;
}

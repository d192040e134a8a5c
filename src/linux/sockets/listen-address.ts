/** Chooses the address on which an agent listens. It is a wildcard, because the addresses of a running host may change. */
import { readFile } from 'node:fs/promises';
import { type Ip, ipFamily, toIp } from '../../lib/net/ip.ts';

const BIND_V6_ONLY = '/proc/sys/net/ipv6/bindv6only';
export const ANY_IPV4: Ip = toIp('0.0.0.0');
const ANY_IPV6 = toIp('::');

/**
 * The wildcard address to listen on. `::` receives IPv4 packets as well, so it is used unless the kernel has
 * no IPv6, or `bindv6only` is set and this host's address is IPv4.
 */
export async function listenAddress(own: Ip): Promise<Ip> {
  const isApart = await readFile(BIND_V6_ONLY, 'utf8').catch(() => null); // there is no such file without IPv6
  if (isApart === null) return ANY_IPV4;
  return isApart.trim() === '1' && ipFamily(own) === 4 ? ANY_IPV4 : ANY_IPV6;
}

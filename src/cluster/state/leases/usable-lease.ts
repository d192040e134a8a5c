/**
 * Replaces the values in a peer's lease that the kernel or the firewall would reject. The log holds whatever a host has
 * announced, and one such value would fail the rules for all peers. Pure.
 */
import { MTU_MIN } from '../../../config/limits.ts';
import { cached } from '../../../lib/collections/immutable.ts';
import { cidrContains, toCidr } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipFamily } from '../../../lib/net/ip.ts';
import { isUnicastMac } from '../../../lib/net/mac.ts';
import type { Lease, LeaseAttributes, VxlanData } from './lease.ts';

/**
 * The addresses that no host can have: unspecified, multicast, broadcast, and the IPv6 addresses that need an
 * interface or stand for IPv4 ones.
 */
const NO_HOST = [
  '0.0.0.0/32',
  '224.0.0.0/4',
  '255.255.255.255/32',
  '::/128',
  'ff00::/8',
  'fe80::/10',
  '::ffff:0:0/96',
].map(toCidr);

export function isHostAddress(ip: Ip): boolean {
  return !NO_HOST.some((range) => cidrContains(range, ip));
}

/**
 * The lease without unusable addresses and MACs, so that the peer gets no path that needs them, and with at
 * least the minimum MTU. A lease that needs no change is returned as it is.
 */
export const usableLease = cached((lease: Lease): Lease => {
  const { backendV6Data: announcedV6, ...announced } = lease.attributes;
  const backendV6Data = usableDevice(announcedV6 ?? null) ?? undefined;
  const attributes: LeaseAttributes = {
    ...announced,
    publicIp: usableAddress(announced.publicIp, 4),
    publicIpv6: usableAddress(announced.publicIpv6, 6),
    interfaceIp: usableAddress(announced.interfaceIp, 4),
    linkMtu: Math.max(announced.linkMtu, MTU_MIN),
    backendData: usableDevice(announced.backendData),
    ...(backendV6Data && { backendV6Data }),
  };
  const keys = Object.keys(lease.attributes) as (keyof LeaseAttributes)[];
  return keys.every((key) => attributes[key] === lease.attributes[key]) ? lease : { ...lease, attributes };
});

function usableAddress(ip: Ip | null, family: Family): Ip | null {
  return ip !== null && ipFamily(ip) === family && isHostAddress(ip) ? ip : null;
}

function usableDevice(device: VxlanData | null): VxlanData | null {
  return device !== null && isUnicastMac(device.VtepMAC) ? device : null;
}

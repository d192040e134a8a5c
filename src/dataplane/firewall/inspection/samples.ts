/** The addresses and marks of the sample packets that are followed through foreign rules. No such packet is sent. */
import { type Cidr, cidrBase, cidrLast } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, toIp } from '../../../lib/net/ip.ts';
import { KUBE_PROXY_MASQUERADE } from '../../../linux/firewall/marks.ts';

/** Sample destinations on the internet, taken from the ranges reserved for documentation. */
export const EXTERNAL_HOST: Readonly<Record<Family, Ip>> = {
  4: toIp('198.51.100.1'),
  6: toIp('2001:db8::1'),
};

const TAILSCALE_SUBNET_ROUTE = 0x40000;

/** The mark bits by which kube-proxy and Tailscale accept their own packets. A pod's direct connection has neither. */
export const ACCEPTED_MARKS: number = KUBE_PROXY_MASQUERADE.value | TAILSCALE_SUBNET_ROUTE;

export function containerIn(subnet: Cidr): Ip {
  return ipAdd(cidrBase(subnet), 2);
}

/**
 * An address that stands for all pods of a subnet. No pod gets it, so a policy that blocks only individual pods is
 * not mistaken for a firewall problem.
 */
export function anyPodIn(subnet: Cidr): Ip {
  return cidrLast(subnet);
}

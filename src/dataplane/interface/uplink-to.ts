/** Looks up by which of its uplinks this host reaches another one. */
import type { Ip } from '../../lib/net/ip.ts';
import { firstUplink, uplinksOf } from '../../lib/net/uplinks.ts';
import { type Kernel, KernelError } from '../../linux/kernel.ts';
import type { HostInterface } from './interface-selection.ts';

/**
 * The uplink by which the route to `peer` leaves. Returns the first uplink if that route is unknown, or
 * leaves by another interface.
 */
export async function uplinkTo(
  host: Pick<HostInterface, 'iface' | 'uplinks'>,
  peer: Ip | null,
  kernel: Pick<Kernel, 'lookup'>,
): Promise<string> {
  const uplinks = uplinksOf(host);
  if (peer === null || uplinks.length === 1) return firstUplink(host);
  const route = await kernel.lookup(peer).catch((error: unknown) => {
    if (error instanceof KernelError) return null;
    throw error;
  });
  return uplinks.find((iface) => iface === route?.iface) ?? firstUplink(host);
}

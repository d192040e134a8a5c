/** The size of WireGuard's encapsulation, which a tunnel pays once and a relayed path twice. */
import type { Family } from '../../lib/net/ip.ts';

/** The bytes added to a packet, by the outer family: IP header (20 or 40), UDP (8), WireGuard's header and tag (32). */
export const OVERHEAD_BYTES: Readonly<Record<Family, number>> = { 4: 60, 6: 80 };

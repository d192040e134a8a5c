/** Tells the interface with a host's address from those that carry its packets. They differ in a routed network. Pure. */
import type { Link } from './link.ts';

interface Attachment {
  readonly iface: string;
  /** Left out where `iface` carries the packets itself. */
  readonly uplinks?: readonly string[];
}

/** Whether an interface only holds addresses. */
export function isAddressHolder({ loopback, kind }: Link): boolean {
  return loopback || kind === 'dummy';
}

/** The interfaces that carry a host's packets to and from other hosts. Never empty. */
export function uplinksOf({ iface, uplinks }: Attachment): readonly string[] {
  return uplinks ?? [iface];
}

/** One of them, for messages and for examining a sample packet. */
export function firstUplink({ iface, uplinks }: Attachment): string {
  return uplinks?.[0] ?? iface;
}

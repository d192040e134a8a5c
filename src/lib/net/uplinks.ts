/**
 * Distinguishes the interface that has a host's address from its uplinks, the interfaces that carry its packets. They
 * differ in a routed network. Pure.
 */
import type { Link } from './link.ts';

interface Attachment {
  readonly iface: string;
  /** The interfaces that carry the host's packets. Left out where `iface` carries them itself. */
  readonly uplinks?: readonly string[];
  readonly areUplinksAssumed?: true;
}

/** The kinds of interfaces that may attach a host to a network. A network card has no kind, and a system container has a veth. */
const CARD_KINDS: readonly (string | null)[] = [null, 'bond', 'ipvlan', 'macvlan', 'team', 'veth', 'vlan'];

export function isCard({ kind, loopback }: Link): boolean {
  return !loopback && CARD_KINDS.includes(kind);
}

/** Whether an interface only holds addresses. */
export function isAddressHolder({ loopback, kind }: Link): boolean {
  return loopback || kind === 'dummy';
}

/** The interfaces that carry a host's packets to and from other hosts. Never empty. */
export function uplinksOf({ iface, uplinks }: Attachment): readonly string[] {
  return uplinks ?? [iface];
}

/**
 * The uplinks that no route to another host has confirmed yet. They may belong to a management network instead, so the
 * agent does not loosen their reverse path filter.
 */
export function assumedUplinks({ uplinks = [], areUplinksAssumed }: Attachment): readonly string[] {
  return areUplinksAssumed ? uplinks : [];
}

/** One uplink, for messages and for examining a sample packet. */
export function firstUplink({ iface, uplinks }: Attachment): string {
  return uplinks?.[0] ?? iface;
}

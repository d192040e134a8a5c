/** Tells from the status of a peer whether another host relays its traffic. */
import type { PeerStatus } from './status.ts';

/** The name of the host that relays the traffic to a peer; null if the path in use is not relayed, or none is up. */
export function relayInUse({ path, wireguard }: Pick<PeerStatus, 'path' | 'wireguard'>): string | null {
  return path === 'wireguard' ? (wireguard?.relay ?? null) : null;
}

/** The path in use as a table shows it: its state, or `relayed by vps`. */
export function pathInUse(peer: Pick<PeerStatus, 'path' | 'wireguard'>): string {
  const relay = relayInUse(peer);
  return relay === null ? peer.path : `relayed by ${relay}`;
}

/** What follows the name of a path in a sentence: `, relayed by vps`, or nothing. */
export function relayedBy(relay: string | null | undefined): string {
  return relay == null ? '' : `, relayed by ${relay}`;
}

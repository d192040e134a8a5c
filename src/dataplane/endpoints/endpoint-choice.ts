/**
 * Chooses a peer's endpoint from those that have just replied to a probe. Pure.
 *
 * - A local address is better than a public one, and that is better than a relay. Of equal kinds the fastest wins.
 * - An endpoint that works is left only for a better kind, or for a relay that has been much faster several times.
 * - An endpoint that does not work is left for the best one that replied, unless it has replied itself.
 */
import type { EndpointKind } from '../../api/status.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { compareKinds, isSameEndpoint } from './addresses.ts';

/** A relay is much faster if its round trip is below this share of the current one's, and shorter by the margin. */
const FASTER = { share: 0.7, marginMs: 10 } as const;
/** How many replies in a row must be much faster, so that one delayed packet moves no traffic. */
const FASTER_REPLIES = 3;

export interface Reply {
  readonly endpoint: UdpEndpoint;
  readonly kind: EndpointKind;
  readonly rttMs: number;
  /** For a relay: how many of its replies in a row were much faster than those of the relay in use. */
  readonly timesFaster: number;
}

export interface CurrentEndpoint {
  readonly endpoint: UdpEndpoint;
  readonly kind: EndpointKind;
  /** False if the tunnel is dead, or if it leads through a relay that must not be used. */
  readonly works: boolean;
}

/** The endpoint to move to; null to stay. */
export function chooseEndpoint(current: CurrentEndpoint, replies: readonly Reply[]): UdpEndpoint | null {
  const isKept = current.works || replies.some(({ endpoint }) => isSameEndpoint(endpoint, current.endpoint));
  const [best] = replies
    .filter((reply) => !isKept || isBetter(reply, current))
    .sort((a, b) => compareKinds(a.kind, b.kind) || a.rttMs - b.rttMs);
  return best?.endpoint ?? null;
}

function isBetter({ kind, timesFaster }: Reply, current: CurrentEndpoint): boolean {
  const order = compareKinds(kind, current.kind);
  return order < 0 || (order === 0 && timesFaster >= FASTER_REPLIES);
}

export function isMuchFaster(rttMs: number, currentRttMs: number): boolean {
  return rttMs < FASTER.share * currentRttMs && rttMs < currentRttMs - FASTER.marginMs;
}

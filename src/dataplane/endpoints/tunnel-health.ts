/** Decides from path probes and WireGuard's received-bytes counter whether a peer's current endpoint works. Pure. */
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import type { Evidence, EvidenceState } from '../paths/evidence.ts';
import { isSameEndpoint } from './addresses.ts';

/**
 * How long a tunnel counts as up after a received packet, if a firewall may be dropping the ICMP probes. WireGuard
 * acknowledges traffic with a packet of its own within 10 s.
 */
const RECEIVED_MS = 15_000;

/** What the path probes through the tunnel say of a peer. */
export interface TunnelProbes {
  readonly state: EvidenceState;
  readonly rttMs: number | null;
  /** True if pings are dropped, so only the peer's agent replies to probes, and they fail while it is stopped. */
  readonly dropsPings?: boolean;
  /** Whether the peer carried packets recently. */
  readonly isBusy: boolean;
}

/** One reading of the kernel's entry for a peer, and of the path probes. */
export interface Observation extends TunnelProbes {
  readonly endpoint: UdpEndpoint;
  readonly receivedBytes: number;
}

/**
 * The state of a tunnel, from the states of its paths, one for each subnet of the peer. The paths are probed
 * at different rates, so the newest result decides.
 */
export function tunnelState(paths: readonly Evidence[]): EvidenceState {
  const working = paths.filter(({ state }) => state === 'up');
  const isDead = paths.some(
    ({ state, failingSinceMs }) =>
      state === 'dead' && working.every((other) => other.answeredSince(failingSinceMs ?? 0) === null),
  );
  if (isDead) return 'dead';
  return working.length > 0 ? 'up' : 'unknown';
}

export class TunnelHealth {
  state: EvidenceState = 'unknown';
  /** When a packet of the peer was last seen to have arrived. */
  receivedAtMs = Number.NEGATIVE_INFINITY;
  /** The last endpoint that packets are known to have come from. */
  lastWorking: UdpEndpoint | null = null;
  #last: Observation | null = null;
  #hasAnswered = false;

  observe(seen: Observation, nowMs: number): void {
    const last = this.#last;
    this.#last = seen;
    if (last !== null && seen.receivedBytes > last.receivedBytes) {
      this.receivedAtMs = nowMs;
      if (isSameEndpoint(seen.endpoint, last.endpoint)) this.lastWorking = seen.endpoint;
    }
    this.#hasAnswered ||= seen.state === 'up';
    const mayDropPings = seen.dropsPings === true || !this.#hasAnswered;
    const isFiltered = mayDropPings && nowMs - this.receivedAtMs < RECEIVED_MS;
    this.state = isFiltered ? 'up' : seen.state;
  }
}

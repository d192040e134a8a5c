/** The endpoints of one peer that are worth a probe or a trial, and what their replies have shown. Pure. */
import type { EndpointKind } from '../../api/status.ts';
import { isPlaceholder } from '../../cluster/state/members/address-claims.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { type DirectEndpoints, distinct, isSameEndpoint } from './addresses.ts';
import { isMuchFaster } from './endpoint-choice.ts';
import { unverifiedPauseMs } from './schedule.ts';

/**
 * How many of the best relays each round of probes includes. One of the other relays is added, in rotation.
 */
const BEST_RELAYS = 2;

export class Candidates {
  #direct: DirectEndpoints;
  /** The peer's endpoint on its NAT router, as the peer reports it. */
  #mapped: UdpEndpoint | null = null;
  /** The source of the peer's last probe that came without a relay. */
  #source: UdpEndpoint | null = null;
  #local = { hasWorked: false, probes: 0, probedAtMs: 0 };
  /** The relays that have replied and not failed since, by base address. */
  readonly #relays = new Map<Ip, { readonly rttMs: number; readonly timesFaster: number }>();

  constructor(direct: DirectEndpoints) {
    this.#direct = direct;
  }

  get direct(): DirectEndpoints {
    return this.#direct;
  }

  set direct(direct: DirectEndpoints) {
    if (!isSameEndpoint(direct.local, this.#direct.local))
      this.#local = { hasWorked: false, probes: 0, probedAtMs: 0 };
    this.#direct = direct;
  }

  /** The peer's LAN endpoint if it probably reaches the peer: both hosts share a router, or it has worked before. */
  get likelyLocal(): UdpEndpoint | null {
    return this.#direct.sharesRouter || this.#local.hasWorked ? this.#direct.local : null;
  }

  /** The endpoints on the peer's public address. */
  get public(): readonly UdpEndpoint[] {
    return distinct([this.#mapped, this.#direct.announced, this.#source]).filter(
      (endpoint) => !isPlaceholder(endpoint.ip) && !isSameEndpoint(endpoint, this.#direct.local),
    );
  }

  /** Returns the local endpoint if it may be probed now, and records it as probed. */
  takeLocal(nowMs: number): UdpEndpoint | null {
    const local = this.#local;
    if (this.likelyLocal === null && nowMs < local.probedAtMs + unverifiedPauseMs(local.probes)) return null;
    local.probes += 1;
    local.probedAtMs = nowMs;
    return this.#direct.local;
  }

  /** Records that packets of the peer have come from its local address. */
  noteLocal(): void {
    this.#local.hasWorked = true;
  }

  /**
   * Records the source of a probe from the peer, and the endpoint on its NAT router that the probe reports.
   */
  noteProbe(source: UdpEndpoint, kind: EndpointKind, mapped: UdpEndpoint | null): void {
    this.#mapped = mapped;
    if (kind === 'local') this.noteLocal();
    if (kind === 'public') this.#source = source;
  }

  /**
   * Records a reply through a relay. Returns how many consecutive replies through that relay were much faster than
   * the relay in use, `current`.
   */
  noteRelayReply({ ip }: UdpEndpoint, rttMs: number, current: UdpEndpoint): number {
    const used = ip === current.ip ? undefined : this.#relays.get(current.ip);
    const isFaster = used !== undefined && isMuchFaster(rttMs, used.rttMs);
    const timesFaster = isFaster ? (this.#relays.get(ip)?.timesFaster ?? 0) + 1 : 0;
    this.#relays.set(ip, { rttMs, timesFaster });
    return timesFaster;
  }

  forgetRelay({ ip }: UdpEndpoint): void {
    this.#relays.delete(ip);
  }

  /**
   * Picks a few of the `usable` relays: first the fastest that are known to reach the peer, then in the given
   * order.
   */
  pickRelays(usable: readonly UdpEndpoint[], turn: number): readonly UdpEndpoint[] {
    const rttOf = ({ ip }: UdpEndpoint): number => this.#relays.get(ip)?.rttMs ?? Number.MAX_VALUE;
    const ordered = usable.toSorted((a, b) => rttOf(a) - rttOf(b));
    const others = ordered.slice(BEST_RELAYS);
    return distinct([...ordered.slice(0, BEST_RELAYS), others[turn % others.length] ?? null]);
  }
}

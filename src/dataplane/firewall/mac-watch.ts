/**
 * Decides from the source MACs of a peer's packets whether that peer sends from other MACs than ARP gives. During
 * the watch the firewall accepts any MAC and records it, so the decision costs no packet. Pure.
 */
import type { Mac } from '../../lib/net/mac.ts';
import { SEEN_MAC_SECONDS } from './rules/main/peer-sets.ts';

const SEEN_MS = SEEN_MAC_SECONDS * 1_000;
/**
 * The shortest watch of a peer that may send from several MACs. A bond rebalances every ten seconds, and may use a single
 * card in between.
 */
const SUSPECT_MS = 30_000;
/** The longest watch of a peer that sends nothing on the direct path. An idle peer is probed once a minute. */
const SILENT_MS = 120_000;

/** The MACs that a peer's packets have come from in the last seconds, and who is known to have them. */
export interface Sightings {
  readonly seen: readonly Mac[];
  /** The MAC that ARP gives for the peer, and those of its bond. */
  readonly own: readonly Mac[];
  /** The MACs of default gateways and of other peers. */
  readonly routers: ReadonlySet<Mac>;
}

export class MacWatch {
  /** Whether named networks accept any MAC too, because they did so before the watch. */
  readonly opensNetworks: boolean;
  #formerMac: Mac | null = null;
  #sinceMs: number;
  #minimumMs: number;
  #hasSeenOwn = false;

  /**
   * `cause` is an outage of the direct path, or a finding that may be wrong or outdated. After an outage the first packets
   * decide, because they are those that have brought the path back.
   */
  constructor(cause: 'outage' | 'finding', nowMs: number, opensNetworks = false) {
    this.opensNetworks = opensNetworks;
    this.#sinceMs = nowMs;
    this.#minimumMs = cause === 'outage' ? 0 : SUSPECT_MS;
  }

  /** The MAC that ARP gave before it changed; null if it has not. */
  get formerMac(): Mac | null {
    return this.#formerMac;
  }

  /** Starts the watch again, as when the direct path has returned. */
  restart(nowMs: number): void {
    this.#sinceMs = nowMs;
    this.#hasSeenOwn = false;
  }

  /** Notes that ARP no longer gives this MAC. Either the card was replaced, or the peer's other card has replied. */
  noteArpChange(formerMac: Mac, nowMs: number): void {
    this.#formerMac = formerMac;
    this.#minimumMs = SUSPECT_MS;
    this.restart(nowMs);
  }

  /** Whether the peer sends only from its known MACs, or from others too; null while that is not known. */
  decide({ seen, own, routers }: Sightings, nowMs: number): 'known' | 'varying' | null {
    const ageMs = nowMs - this.#sinceMs;
    this.#hasSeenOwn ||= seen.some((mac) => own.includes(mac));

    // A replaced card's MAC stays on record for a while.
    const isOutdated = (mac: Mac): boolean => mac === this.#formerMac && ageMs <= SEEN_MS;
    const others = seen.filter((mac) => !own.includes(mac) && !isOutdated(mac));
    if (others.some((mac) => !routers.has(mac))) return 'varying';

    if (ageMs < this.#minimumMs) return null;
    if (this.#hasSeenOwn) return 'known';
    // A router may forward anybody's forgeries, so its MAC counts only if the peer's packets come no other way.
    if (others.length > 0) return ageMs > SEEN_MS ? 'varying' : null;
    return ageMs < SILENT_MS ? null : 'known';
  }
}

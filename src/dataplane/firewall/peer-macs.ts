/**
 * Knows the MACs that packets of peers on our L2 may come from, for the firewall rules that let them in. They are those
 * that the kernel has learned by ARP. Other machines on the L2 are not recorded, because each can have any number of
 * addresses.
 *
 * Some hosts send from another MAC than ARP gives for their address: hosts with two NICs on one LAN, and balancing bonds
 * that no agent announces (peer-bonds.ts). So a peer's packets are accepted from any MAC while its direct path is dead. If the path
 * then replies promptly, the MAC was the cause, and any MAC is accepted from then on. A peer whose tunnel was dead as
 * well may only have been slow to start, so for such a peer this has to happen twice. The result is stored until the next
 * reboot, because finding it again would interrupt the peer's traffic at each restart of the agent.
 */
import { isDeepStrictEqual } from 'node:util';
import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import type { Kernel, KernelEvent } from '../../linux/kernel.ts';
import type { Observations, VaryingPeer } from './drivers/observed-file.ts';
import { type AnnouncedMacs, PeerBonds } from './peer-bonds.ts';

/** How many changes of peers' MACs update the firewall without delay. Further changes are limited to one a second. */
const CHANGED_AT_ONCE = 5;
/** How many unknown MACs are resolved at once: the kernel usually has room for a thousand neighbours. */
const RESOLVED_AT_ONCE = 64;
/** If a direct path replies again this soon after the firewall began to accept any MAC, the MAC counts as the cause. */
const RECOVERY_MS = 10_000;
/**
 * For this long after a peer has announced new MACs, an outage is attributed to that change and not to
 * varying MACs. Probes take time to fail, so the outage may have begun before the announcement.
 */
const NOTICE_MS = 10_000;
/**
 * How long to remember that a peer was unresponsive on all paths. A peer that sends from several MACs stops responding again
 * within this time, even at the low probe rate of idle peers.
 */
const REPEAT_MS = 600_000;

/** The part of observed.json that concerns peers. */
export interface MacStore {
  readObserved(): Promise<Pick<Observations, 'varyingPeers' | 'pingOnly'>>;
  storeObserved(changes: Partial<Pick<Observations, 'varyingPeers' | 'pingOnly'>>): Promise<void>;
}

export class PeerMacs {
  readonly bonds: PeerBonds;
  readonly #kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn'>;
  readonly #store: MacStore;
  readonly #throttle = new TokenBucket({ burst: CHANGED_AT_ONCE, intervalMs: 1_000 });
  #peers: ReadonlySet<Ip> = new Set();
  /**
   * The MAC that ARP gave for each peer; null for a peer that has not replied. A MAC stays here after the kernel has
   * forgotten it, as the kernel does for peers that this host does not talk to.
   */
  #macs: ReadonlyMap<Ip, Mac | null> = new Map();
  /**
   * The peers whose direct path does not respond, each with the `performance.now` time since when. The time is null if
   * the peer may just be starting or has announced new MACs, so that a quick recovery proves nothing.
   */
  readonly #directDead = new Map<Ip, number | null>();
  /** The peers that send from other MACs than ARP gives. */
  readonly #varying = new Map<Ip, VaryingPeer>();
  /** The stored copy of `#varying`; null until the store has been read. */
  #stored: readonly VaryingPeer[] | null = null;
  /** The peers in `#directDead` whose tunnel stopped responding too. */
  readonly #allDead = new Set<Ip>();
  /**
   * The peers that were unresponsive on all paths, perhaps only because they were starting. Each has a deadline, before
   * which a second outage that ends quickly is blamed on the MAC.
   */
  readonly #excused = new Map<Ip, number>();
  /**
   * The peers that have announced new MACs, each with the time until which an outage is attributed to that
   * change.
   */
  readonly #explained = new Map<Ip, number>();
  /** True while `learn` is running or scheduled. Events schedule no further call meanwhile. */
  #isLearning = false;
  #isOutdated = false;

  constructor(kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn' | 'defaultRoutes'>, store: MacStore) {
    this.bonds = new PeerBonds(kernel);
    this.#kernel = kernel;
    this.#store = store;
  }

  /** Whether the last `learn` has left peers to resolve, or may have missed a change. */
  get isOutdated(): boolean {
    return this.#isOutdated;
  }

  /** Each peer's MAC, by its public address; null if the peer's packets are accepted from any MAC. */
  get known(): ReadonlyMap<Ip, Mac | null> {
    const isAnyMac = (ip: Ip): boolean => this.#directDead.has(ip) || this.#varying.has(ip);
    return new Map([...this.#macs].map(([ip, mac]) => [ip, isAnyMac(ip) ? null : mac]));
  }

  /**
   * Like `known`, for named networks, which must stay closed while a peer is down: a peer whose direct path is dead keeps its
   * MAC, and one whose MAC is not known yet is left out.
   */
  get confirmed(): ReadonlyMap<Ip, Mac | null> {
    const resolved = [...this.#macs].filter(([, mac]) => mac !== null);
    return new Map(resolved.map(([ip, mac]) => [ip, this.#varying.get(ip)?.isCertain ? null : mac]));
  }

  /**
   * Sets the peers whose direct path does not respond to probes (`directDead`), and those whose tunnel does not respond either
   * (`allDead`). Returns whether `known` or `confirmed` has changed, or there is something to `save`.
   */
  setUnresponsive(directDead: ReadonlySet<Ip>, allDead: ReadonlySet<Ip> = new Set()): boolean {
    const nowMs = performance.now();
    let hasFound = false;
    const changed = new Set([...directDead].filter((ip) => !this.#directDead.has(ip)));
    for (const ip of changed) {
      const isExcused = allDead.has(ip) && nowMs >= (this.#excused.get(ip) ?? 0);
      if (isExcused) this.#excused.set(ip, nowMs + REPEAT_MS);
      const isExplained = nowMs < (this.#explained.get(ip) ?? 0);
      this.#directDead.set(ip, isExcused || isExplained ? null : nowMs);
      if (allDead.has(ip)) this.#allDead.add(ip);
    }
    for (const [ip, sinceMs] of this.#directDead) {
      if (directDead.has(ip)) continue;
      this.#directDead.delete(ip);
      const wasAllDead = this.#allDead.delete(ip);
      if (sinceMs !== null && nowMs - sinceMs < RECOVERY_MS && !this.#varying.get(ip)?.isCertain) {
        this.#varying.set(ip, { address: ip, isCertain: !wasAllDead });
        hasFound = true;
      }
      changed.add(ip);
    }
    return hasFound || [...changed].some((ip) => !this.#varying.has(ip) && this.#macs.get(ip) != null);
  }

  /**
   * Sets the MACs that peers announce for their bonds, from the next `learn` on. If a peer's MACs have
   * changed, its earlier outages are attributed to that, and it is no longer accepted from any MAC.
   */
  setBondMacs(announced: AnnouncedMacs): void {
    for (const ip of this.bonds.setAnnounced(announced)) {
      this.#varying.delete(ip);
      this.#explained.set(ip, performance.now() + NOTICE_MS);
      if (this.#directDead.has(ip)) this.#directDead.set(ip, null);
    }
  }

  /**
   * Reads the MACs of `peers` from the kernel. New peers on our L2 (`onLink`) are resolved by ARP now; otherwise their
   * MACs would appear only with their first packets, and the firewall rules would have to be written again.
   */
  async learn(iface: string, peers: readonly Ip[], onLink: readonly Ip[]): Promise<void> {
    if (this.#stored === null) {
      this.#stored = (await this.#store.readObserved()).varyingPeers;
      for (const peer of this.#stored) this.#varying.set(peer.address, peer);
    }
    this.#peers = new Set(peers);
    for (const known of [this.#varying, this.#excused, this.#explained])
      for (const ip of known.keys()) if (!this.#peers.has(ip)) known.delete(ip);
    const newPeers = onLink.filter((peer) => !this.#macs.has(peer));
    const asked = newPeers.slice(0, RESOLVED_AT_ONCE);
    this.#isOutdated = asked.length < newPeers.length;
    this.#kernel.watchMacsOn(iface);
    this.#isLearning = true;
    const found = await this.#kernel.neighboursOn(iface, asked).finally(() => {
      this.#isLearning = false;
    });
    const unresolved = asked.map((peer) => [peer, null] as const);
    const known = new Map<Ip, Mac | null>([...unresolved, ...this.#macs, ...found]);
    this.#macs = new Map([...known].filter(([ip]) => this.#peers.has(ip)));
    await this.bonds.update(iface, this.#macs);
  }

  /** Stores the peers that send from other MACs, if they have changed. Does nothing before the first `learn`. */
  async save(): Promise<void> {
    const peers = [...this.#varying.values()];
    if (this.#stored === null || isDeepStrictEqual(peers, this.#stored)) return;
    await this.#store.storeObserved({ varyingPeers: peers });
    this.#stored = peers;
  }

  /**
   * The delay in milliseconds after which to call `learn` for this MAC event; null if no call is needed. The delay is a
   * rate limit: a peer whose NIC was replaced is accepted at once, and a peer whose MAC keeps changing has to wait.
   */
  learnInMs({ ip, mac }: Extract<KernelEvent, { kind: 'mac' }>): number | null {
    if (!this.#peers.has(ip)) return null;
    if (this.#isLearning) this.#isOutdated = true;
    if (this.#isLearning || this.#macs.get(ip) === mac) return null;
    this.#isLearning = true;
    return this.#throttle.take(performance.now());
  }
}

/**
 * Knows the MACs that packets of peers on our L2 may come from, for the firewall rules that let them in. They are those that
 * the kernel has learned by ARP. Other machines on the L2 are not recorded, because each can have any number of addresses.
 *
 * Some hosts send from another MAC than ARP gives for their address: hosts with two NICs on one L2, and bonds that balance
 * what they send. So a peer is let in by any MAC while its direct path is silent. If the path then answers promptly, the
 * MAC was the cause, and the peer is let in by any MAC from then on. A peer whose tunnel was silent as well may only have
 * been slow to start, so for such a peer this has to happen twice.
 */
import { TokenBucket } from '../../raft/token-bucket.ts';
import type { Kernel, KernelEvent } from '../kernel/kernel.ts';
import type { Ip } from '../net/ip.ts';
import type { Mac } from '../net/mac.ts';

/** How many MAC changes of peers the rules follow without delay. After that they follow one a second. */
const CHANGED_AT_ONCE = 5;
/** How many unknown MACs are resolved at once: the kernel usually has room for a thousand neighbours. */
const RESOLVED_AT_ONCE = 64;
/** If a path answers this soon after it fell silent, that counts as proof that letting in any MAC has helped. */
const PROOF_MS = 10_000;
/** A peer with several MACs falls silent again within this time, even one that is probed as seldom as an idle one. */
const REPEAT_MS = 600_000;

export class PeerMacs {
  readonly #kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn'>;
  readonly #throttle = new TokenBucket({ burst: CHANGED_AT_ONCE, intervalMs: 1_000 });
  #peers: ReadonlySet<Ip> = new Set();
  /**
   * The MAC that ARP gave for each peer; null for a peer that has not answered. Kept also when the kernel forgets one,
   * which happens to peers that this host does not talk to.
   */
  #macs: ReadonlyMap<Ip, Mac | null> = new Map();
  /** Peers whose direct path does not answer, and since when, in `performance.now` time; null if that proves nothing. */
  readonly #silent = new Map<Ip, number | null>();
  /** Peers that send from other MACs than ARP gives. */
  readonly #varying = new Set<Ip>();
  /** Peers that were silent on both paths, and until when a repetition counts as proof. */
  readonly #excused = new Map<Ip, number>();
  /** True while `learn` runs or is planned, which will find any MAC that changes now. */
  #isLearning = false;

  constructor(kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn'>) {
    this.#kernel = kernel;
  }

  /** The MACs by public address of the peer; null for a peer that is let in by any MAC. */
  get known(): ReadonlyMap<Ip, Mac | null> {
    const isAnyMac = (ip: Ip): boolean => this.#silent.has(ip) || this.#varying.has(ip);
    return new Map([...this.#macs].map(([ip, mac]) => [ip, isAnyMac(ip) ? null : mac]));
  }

  /**
   * Replaces the peers whose direct path does not answer; `unheard` are those whose tunnel does not either. Returns whether
   * `known` has changed.
   */
  setSilent(silent: ReadonlySet<Ip>, unheard: ReadonlySet<Ip> = new Set()): boolean {
    const nowMs = performance.now();
    const changed = new Set([...silent].filter((ip) => !this.#silent.has(ip)));
    for (const ip of changed) {
      const isExcused = unheard.has(ip) && nowMs >= (this.#excused.get(ip) ?? 0);
      if (isExcused) this.#excused.set(ip, nowMs + REPEAT_MS);
      this.#silent.set(ip, isExcused ? null : nowMs);
    }
    for (const [ip, sinceMs] of this.#silent) {
      if (silent.has(ip)) continue;
      this.#silent.delete(ip);
      if (sinceMs !== null && nowMs - sinceMs < PROOF_MS) this.#varying.add(ip);
      changed.add(ip);
    }
    return [...changed].some((ip) => !this.#varying.has(ip) && this.#macs.get(ip) != null);
  }

  /**
   * Reads the MACs of `peers` from the kernel. New ones among `onLink` are asked for by ARP: otherwise their first packets
   * would cause that, and the rules would have to be written again.
   */
  async learn(iface: string, peers: readonly Ip[], onLink: readonly Ip[]): Promise<void> {
    this.#peers = new Set(peers);
    for (const known of [this.#varying, this.#excused])
      for (const ip of known.keys()) if (!this.#peers.has(ip)) known.delete(ip);
    const asked = onLink.filter((peer) => !this.#macs.has(peer)).slice(0, RESOLVED_AT_ONCE);
    this.#kernel.watchMacsOn(iface);
    this.#isLearning = true;
    const found = await this.#kernel.neighboursOn(iface, asked).finally(() => {
      this.#isLearning = false;
    });
    const silent = asked.map((peer) => [peer, null] as const);
    const known = new Map<Ip, Mac | null>([...silent, ...this.#macs, ...found]);
    this.#macs = new Map([...known].filter(([ip]) => this.#peers.has(ip)));
  }

  /**
   * In how many milliseconds to call `learn` because of this event; null if it tells nothing new of a peer. A peer whose
   * card was replaced is let in by its new MAC at once, one that changes its MAC again and again only after a while.
   */
  learnInMs({ ip, mac }: Extract<KernelEvent, { kind: 'mac' }>): number | null {
    if (this.#isLearning || !this.#peers.has(ip) || this.#macs.get(ip) === mac) return null;
    this.#isLearning = true;
    return this.#throttle.take(performance.now());
  }
}

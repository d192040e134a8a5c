/**
 * Knows the MACs that packets of peers on our L2 may come from, for the firewall rules that let them in. They are those
 * that the kernel has learned by ARP. Other machines on the L2 are not recorded, because each can have any number of
 * addresses.
 *
 * Some hosts send from another MAC than ARP gives for their address: hosts with two NICs on one LAN, and balancing bonds
 * that no agent announces (peer-bonds.ts). So a peer is watched when its direct path fails, or ARP gives a new MAC for it: the
 * firewall accepts any MAC and records it, until mac-watch.ts has decided. A peer that was seen with other MACs is accepted
 * from any until the next reboot, because finding that out again would interrupt its traffic.
 */
import { isDeepStrictEqual } from 'node:util';
import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Mac } from '../../lib/net/mac.ts';
import type { Kernel, KernelEvent } from '../../linux/kernel.ts';
import { type LocalAddresses, nextHop } from '../paths/next-hop.ts';
import { peerSides } from '../peer-sides.ts';
import type { Observations, VaryingPeer } from './drivers/observed-file.ts';
import type { SetReader } from './drivers/read-drops.ts';
import { readSeenMacs } from './drivers/read-seen-macs.ts';
import { MacWatch, type Sightings } from './mac-watch.ts';
import { type AnnouncedMacs, PeerBonds } from './peer-bonds.ts';

/** How many changes of peers' MACs update the firewall without delay. Further changes are limited to one a second. */
const CHANGED_AT_ONCE = 5;
/** How many unknown MACs are resolved at once: the kernel usually has room for a thousand neighbours. */
const RESOLVED_AT_ONCE = 64;

/** The part of observed.json that concerns peers. */
export interface MacStore {
  readObserved(): Promise<Pick<Observations, 'varyingPeers' | 'pingOnly'>>;
  storeObserved(changes: Partial<Pick<Observations, 'varyingPeers' | 'pingOnly'>>): Promise<void>;
}

export class PeerMacs {
  readonly bonds: PeerBonds;
  readonly #kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn'>;
  readonly #store: MacStore;
  readonly #sets: SetReader | undefined;
  readonly #throttle = new TokenBucket({ burst: CHANGED_AT_ONCE, intervalMs: 1_000 });
  #peers: ReadonlySet<Ip> = new Set();
  /** The subnets behind each next hop. */
  readonly #subnets = new Map<Ip, Cidr[]>();
  /**
   * The MAC that ARP gave for each peer; null for a peer that has not replied. A MAC stays here after the kernel has
   * forgotten it, as the kernel does for peers that this host does not talk to.
   */
  #macs: ReadonlyMap<Ip, Mac | null> = new Map();
  /** The peers whose direct path does not respond. They are watched, but nothing is decided until it does. */
  #directDead: ReadonlySet<Ip> = new Set();
  readonly #watches = new Map<Ip, MacWatch>();
  /** The peers that were seen to send from other MACs than ARP gives. They are no longer watched. */
  readonly #varying = new Set<Ip>();
  /** The findings in the store; null until it has been read. */
  #stored: readonly VaryingPeer[] | null = null;
  /** True while `learn` is running or scheduled. Events schedule no further call meanwhile. */
  #isLearning = false;
  #isOutdated = false;

  /** `sets` is left out where the kernel is simulated. */
  constructor(
    kernel: Pick<Kernel, 'watchMacsOn' | 'neighboursOn' | 'defaultRoutes'>,
    store: MacStore,
    sets?: SetReader,
  ) {
    this.#sets = sets;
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
    const isAnyMac = (ip: Ip): boolean => this.#watches.has(ip) || this.#varying.has(ip);
    return new Map([...this.#macs].map(([ip, mac]) => [ip, isAnyMac(ip) ? null : mac]));
  }

  /**
   * Like `known`, for named networks, which must stay closed while a peer is down: a watched peer keeps its MAC, and one
   * whose MAC is not known yet is left out.
   */
  get confirmed(): ReadonlyMap<Ip, Mac | null> {
    const isAnyMac = (ip: Ip): boolean =>
      this.#varying.has(ip) || this.#watches.get(ip)?.opensNetworks === true;
    const resolved = [...this.#macs].filter(([, mac]) => mac !== null);
    return new Map(resolved.map(([ip, mac]) => [ip, isAnyMac(ip) ? null : mac]));
  }

  /** The MACs that are accepted beside the one that ARP gives: those of a peer's bond, and a watched peer's former MAC. */
  get further(): ReadonlyMap<Ip, readonly Mac[]> {
    const further = new Map(this.bonds.accepted);
    for (const [ip, { formerMac }] of this.#watches)
      if (formerMac !== null) further.set(ip, [...(further.get(ip) ?? []), formerMac]);
    return further;
  }

  /** The peers whose source MACs the firewall has to record. Only a link on which ARP has replied is sure to have MACs. */
  get watched(): ReadonlySet<Ip> {
    return new Set(this.#watches.keys().filter((ip) => this.#macs.get(ip) != null));
  }

  /** Whether `review` has a peer to decide on. */
  get needsReview(): boolean {
    return this.#watches.keys().some((ip) => !this.#directDead.has(ip));
  }

  setPeers(peers: readonly Lease[], localAddresses: LocalAddresses | undefined): void {
    this.bonds.setPeers(peers, localAddresses);
    this.#subnets.clear();
    for (const { side } of peerSides(peers))
      this.#subnets.getOrInsert(nextHop(side, localAddresses), []).push(side.subnet);
  }

  /** Sets the peers whose direct path does not respond to probes. Returns whether `known` has changed. */
  setUnresponsive(directDead: ReadonlySet<Ip>): boolean {
    const nowMs = performance.now();
    for (const ip of this.#directDead.difference(directDead)) this.#watches.get(ip)?.restart(nowMs);
    this.#directDead = directDead;

    const failed = [...directDead].filter((ip) => !this.#watches.has(ip) && !this.#varying.has(ip));
    for (const ip of failed) this.#watches.set(ip, new MacWatch('outage', nowMs));
    return failed.some((ip) => this.#macs.get(ip) != null);
  }

  /**
   * Sets the MACs that peers announce for their bonds, from the next `learn` on. New MACs may be all that a peer was seen
   * with, so such a peer is watched again.
   */
  setBondMacs(announced: AnnouncedMacs): void {
    for (const ip of this.bonds.setAnnounced(announced))
      if (this.#varying.delete(ip)) this.#watches.set(ip, new MacWatch('finding', performance.now(), true));
  }

  /**
   * Ends each watch that the recorded MACs decide, and resolves to whether any has ended. Rejects with a
   * KernelError.
   */
  async review(iface: string): Promise<boolean> {
    const due = this.#readSightings();
    const hasOthers = due.some(({ seen, own }) => seen.some((mac) => !own.includes(mac)));
    const gateways = hasOthers ? await this.bonds.gateways(iface) : [];
    const arp = hasOthers ? await this.#kernel.neighboursOn(iface) : null;
    const routers = new Set([...this.#macs, ...gateways].flatMap(([, mac]) => mac ?? []));

    let hasEnded = false;
    for (const { ip, seen, own } of due) {
      // A peer for which ARP has just given a new MAC waits for `learn`, or that MAC would count as foreign.
      const resolved = arp?.get(ip);
      if (this.#directDead.has(ip) || (resolved !== undefined && !own.includes(resolved))) continue;
      const verdict = this.#watches.get(ip)?.decide({ seen, own, routers }, performance.now()) ?? null;
      if (verdict === null) continue;
      this.#watches.delete(ip);
      if (verdict === 'varying') this.#varying.add(ip);
      hasEnded = true;
    }
    return hasEnded;
  }

  /** The recorded and the known MACs of each watched peer whose direct path responds. */
  #readSightings(): readonly ({ readonly ip: Ip } & Omit<Sightings, 'routers'>)[] {
    const due = [...this.#watches.keys()].filter((ip) => !this.#directDead.has(ip));
    const subnetsOf = (ip: Ip): readonly Cidr[] => this.#subnets.get(ip) ?? [];
    const recorded = this.#sets && readSeenMacs(this.#sets, due.flatMap(subnetsOf));
    return due.map((ip) => ({
      ip,
      seen: subnetsOf(ip).flatMap((subnet) => recorded?.get(subnet) ?? []),
      own: [this.#macs.get(ip) ?? [], this.bonds.accepted.get(ip) ?? []].flat(),
    }));
  }

  /**
   * Reads the MACs of `peers` from the kernel. New peers on our L2 (`onLink`) are resolved by ARP now; otherwise their
   * MACs would appear only with their first packets, and the firewall rules would have to be written again.
   */
  async learn(iface: string, peers: readonly Ip[], onLink: readonly Ip[]): Promise<void> {
    if (this.#stored === null) await this.#restore();
    this.#peers = new Set(peers);
    for (const known of [this.#varying, this.#watches])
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
    for (const [ip, mac] of found) this.#noteArp(ip, mac);
    this.#macs = new Map([...known].filter(([ip]) => this.#peers.has(ip)));
    await this.bonds.update(iface, this.#macs);
  }

  /** Reads the stored findings. One that was not observed, as are all those of 2.0.0, is only a reason to watch. */
  async #restore(): Promise<void> {
    this.#stored = (await this.#store.readObserved()).varyingPeers;
    for (const { address, isCertain, isObserved } of this.#stored) {
      this.#watches.delete(address);
      if (isObserved) this.#varying.add(address);
      else this.#watches.set(address, new MacWatch('finding', performance.now(), isCertain));
    }
  }

  /** Watches a peer for which ARP gives a new MAC, because one with two cards goes on sending from the former. */
  #noteArp(ip: Ip, mac: Mac): void {
    const former = this.#macs.get(ip) ?? mac;
    if (former === mac || this.#varying.has(ip) || this.bonds.accepted.get(ip)?.includes(former)) return;
    const nowMs = performance.now();
    this.#watches.getOrInsert(ip, new MacWatch('finding', nowMs)).noteArpChange(former, nowMs);
  }

  /** Stores the peers that send from other MACs, if they have changed. Does nothing before the first `learn`. */
  async save(): Promise<void> {
    const undecided = [...this.#watches].filter(([, { opensNetworks }]) => opensNetworks);
    const peers = [
      ...[...this.#varying].map((address) => ({ address, isCertain: true, isObserved: true })),
      ...undecided.map(([address]) => ({ address, isCertain: true })),
    ];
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

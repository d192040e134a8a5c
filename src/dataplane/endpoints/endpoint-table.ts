/**
 * The endpoints of all peers: which probes to send, how to reply to those of peers, and what to change in the kernel.
 * Pure: time and randomness come in and actions go out as plain data, so that a simulation runs it from a seed.
 *
 * The caller passes a fresh reading of the kernel to each `step`, because WireGuard changes endpoints without an event.
 */
import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { EndpointKind } from '../../api/status.ts';
import type { Lease, LeaseSnapshot } from '../../cluster/state/leases/lease.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import type { LocalAddresses } from '../paths/next-hop.ts';
import { isTranslated, relayAddresses, usesRelays } from '../tunnels/relay-address.ts';
import { directEndpoints, isSameEndpoint, localAddress } from './addresses.ts';
import { LocalProofs } from './local-proofs.ts';
import { OwnMapping } from './own-mapping.ts';
import { type Move, PeerSearch } from './peer-search.ts';
import type { ProbeMessage } from './probe-codec.ts';
import { RelayPool } from './relay-pool.ts';
import { PROBE_RATE, REPLY_MS_MAX } from './schedule.ts';
import type { Observation } from './tunnel-health.ts';

/** A message for a peer, with where to send it. */
export interface Outgoing {
  readonly publicKey: string;
  readonly to: UdpEndpoint;
  readonly isRelayed: boolean;
  readonly message: ProbeMessage;
}

export interface Step {
  readonly probes: readonly Outgoing[];
  readonly moves: readonly Move[];
  /** When to call again, unless a message arrives or a tunnel's state changes before. May be infinite. */
  readonly wakeAtMs: number;
}

/** How a peer is reached. */
export interface PeerEndpoint {
  readonly publicKey: string;
  readonly lease: Lease;
  readonly endpoint: UdpEndpoint;
  readonly kind: EndpointKind;
  readonly relay: Lease | null;
  /** True while the tunnel is dead. The endpoint may then be just a trial. */
  readonly isDead: boolean;
  /** The peer's local address, once it has proved its key there. */
  readonly provedAddress: Ip | null;
}

interface Awaited {
  readonly peer: PeerSearch;
  readonly to: UdpEndpoint;
  readonly sentMs: number;
}

export class EndpointTable {
  readonly #random: () => number;
  readonly #nextId: () => number;
  readonly #budget = new TokenBucket(PROBE_RATE);
  readonly #relays = new RelayPool();
  readonly #mapping = new OwnMapping();
  readonly #proofs = new LocalProofs();
  readonly #awaited = new Map<number, Awaited>();
  #peers: ReadonlyMap<string, PeerSearch> = new Map();
  #own: { readonly localIp: Ip | null; readonly isTranslated: boolean } = {
    localIp: null,
    isTranslated: false,
  };
  /**
   * Whether peers' local addresses need verifying. Only `Encryption: sites` sends clear text to such an
   * address.
   */
  #wantsProofs = false;

  /** `nextId` returns the id for a probe, which it has never returned before. */
  constructor(random: () => number, nextId: () => number) {
    this.#random = random;
    this.#nextId = nextId;
  }

  get peers(): readonly PeerEndpoint[] {
    return [...this.#peers.values()].map((peer) => ({
      publicKey: peer.publicKey,
      lease: peer.lease,
      endpoint: peer.current,
      kind: peer.kind,
      relay: this.#relays.relayOf(peer.current),
      isDead: peer.health.state === 'dead',
      provedAddress: this.#proofs.of(peer),
    }));
  }

  /** Replaces the peers. `proved` are the local addresses that peers have proved to an earlier process. */
  setSnapshot(snapshot: LeaseSnapshot<NetworkConfig>, proved: LocalAddresses, nowMs: number): void {
    const { own, config } = snapshot;
    const known = this.#peers;
    const peers = new Map<string, PeerSearch>();
    this.#peers = peers;
    if (own === null || config.WireGuard === undefined) return;
    this.#own = { localIp: localAddress(config.WireGuard, own), isTranslated: isTranslated(own) };
    this.#wantsProofs = config.Encryption === 'sites';
    this.#relays.setCluster(own, usesRelays(snapshot) ? relayAddresses(snapshot) : null);
    // A host that changes its subnet has two leases with one key. The draining one counts only if it is the only one.
    for (const lease of snapshot.peers.toSorted((a, b) => drainingRank(a) - drainingRank(b))) {
      const publicKey = lease.attributes.wireguard?.publicKey;
      const direct = directEndpoints(config.WireGuard, own, lease);
      if (publicKey === undefined || direct === null || peers.has(publicKey)) continue;
      const peer = known.get(publicKey) ?? new PeerSearch(publicKey, lease, direct, this.#relays);
      peer.setLease(lease, direct, nowMs);
      peers.set(publicKey, peer);
      const provedIp = lease.subnet && proved.get(lease.subnet);
      if (provedIp) this.#proofs.add(peer, provedIp, nowMs);
    }
  }

  /** Takes in a reading of the kernel, by public key. */
  observe(seen: ReadonlyMap<string, Observation>, nowMs: number): readonly PeerSearch[] {
    const observed = [...this.#peers.values()].filter((peer) => {
      const observation = seen.get(peer.publicKey);
      if (observation !== undefined) peer.observe(observation, nowMs);
      return observation !== undefined;
    });
    this.#relays.update(observed);
    for (const peer of observed) peer.review();
    this.#proofs.expire(this.#peers, nowMs);
    return observed;
  }

  /**
   * Returns the probes to send and the endpoint changes to make now, and assumes that the caller does both.
   * Peers that are missing from `seen` are not in the kernel yet, and are skipped.
   */
  step(seen: ReadonlyMap<string, Observation>, nowMs: number): Step {
    this.#expire(nowMs);
    const peers = this.observe(seen, nowMs);
    const moves = peers.flatMap((peer) => peer.decide(nowMs) ?? []);
    const probes = this.#startRounds(peers, nowMs);
    const budgetAtMs = nowMs + this.#budget.waitMs(nowMs);
    const wakeAtMs = peers.reduce(
      (ms, peer) => Math.min(ms, peer.decisionDueMs, Math.max(budgetAtMs, this.#roundDueMs(peer))),
      Number.POSITIVE_INFINITY,
    );
    return { probes, moves, wakeAtMs };
  }

  /** Handles an authenticated message of a peer. Returns the reply to send, if any. */
  receive(publicKey: string, source: UdpEndpoint, message: ProbeMessage, nowMs: number): Outgoing | null {
    const peer = this.#peers.get(publicKey);
    if (peer === undefined) return null;
    if (message.type === 'reply') {
      this.#replied(peer, source, message, nowMs);
      return null;
    }
    // Do not reply through an unusable relay, such as one that this host itself reaches only through a relay.
    // The peer cannot know that, but picks another relay if it gets no reply.
    const isRelayed = this.#relays.isRelay(source);
    if (isRelayed && !this.#relays.isUsable(source)) return null;
    peer.probed(source, message.endpoint, nowMs);
    return { publicKey, to: source, isRelayed, message: { type: 'reply', id: message.id, endpoint: source } };
  }

  #replied(peer: PeerSearch, source: UdpEndpoint, { id, endpoint: seen }: ProbeMessage, nowMs: number): void {
    const probe = this.#awaited.get(id);
    if (probe?.peer !== peer || !isSameEndpoint(probe.to, source) || nowMs - probe.sentMs > REPLY_MS_MAX)
      return;
    this.#awaited.delete(id);
    peer.replied(source, nowMs - probe.sentMs, nowMs);
    const kind = peer.kindOf(source);
    // Accept the local address only if the peer saw the probe come from this host's local address. That rules
    // out a foreign machine at that address which forwards the probe to the peer.
    if (kind === 'local' && seen?.ip === this.#own.localIp) this.#proofs.add(peer, source.ip, nowMs);
    if (kind === 'public' && this.#mapping.replied(peer, seen))
      for (const other of this.#peers.values()) if (other.isBusy) other.hurry();
  }

  #roundDueMs(peer: PeerSearch): number {
    return peer.roundDueMs(this.#wantsProofs && this.#proofs.of(peer) === null);
  }

  /**
   * Starts the rounds of probes that are due, as far as the rate limit allows: busy peers first, and of those
   * the dead ones.
   */
  #startRounds(peers: readonly PeerSearch[], nowMs: number): readonly Outgoing[] {
    const due = peers
      .map((peer) => ({
        peer,
        dueMs: this.#roundDueMs(peer),
        rank: (peer.isBusy ? 0 : 2) + Number(peer.works),
      }))
      .filter(({ dueMs }) => dueMs <= nowMs)
      .sort((a, b) => a.rank - b.rank || a.dueMs - b.dueMs);
    const probes: Outgoing[] = [];
    let needsMapping = false;
    for (const { peer } of due) {
      if (this.#budget.waitMs(nowMs) > 0) break;
      probes.push(...peer.startRound(nowMs).map((to) => this.#probe(peer, to, nowMs)));
      needsMapping ||= !peer.works || peer.kind === 'relay';
    }
    const asked =
      needsMapping && this.#own.isTranslated ? this.#mapping.ask(peers, this.#random, nowMs) : null;
    return asked === null ? probes : [...probes, this.#probe(asked, asked.current, nowMs)];
  }

  #probe(peer: PeerSearch, to: UdpEndpoint, nowMs: number): Outgoing {
    const id = this.#nextId();
    this.#budget.take(nowMs);
    this.#awaited.set(id, { peer, to, sentMs: nowMs });
    const message = { type: 'probe', id, endpoint: this.#mapping.endpoint } as const;
    return { publicKey: peer.publicKey, to, isRelayed: this.#relays.isRelay(to), message };
  }

  #expire(nowMs: number): void {
    for (const [id, { peer, to, sentMs }] of this.#awaited) {
      if (nowMs - sentMs <= REPLY_MS_MAX) return;
      this.#awaited.delete(id);
      peer.candidates.forgetRelay(to);
    }
  }
}

function drainingRank({ state }: Lease): number {
  return Number(state === 'draining');
}

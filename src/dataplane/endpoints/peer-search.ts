/**
 * The search for the best endpoint of one peer. Decides which endpoints each round of probes goes to, and when to
 * change the endpoint in the kernel. The current endpoint is always taken from the kernel, because WireGuard roams
 * to wherever the peer's packets come from. Pure.
 */
import type { EndpointKind } from '../../api/status.ts';
import type { Lease } from '../../cluster/state/leases/lease.ts';
import type { UdpEndpoint } from '../../linux/desired-state.ts';
import { compareKinds, type DirectEndpoints, distinct, isSameEndpoint } from './addresses.ts';
import { BlindSearch } from './blind-search.ts';
import { Candidates } from './candidates.ts';
import { chooseEndpoint, type Reply } from './endpoint-choice.ts';
import { GATHER_MS, HoldDown, roundPauseMs } from './schedule.ts';
import { type Observation, TunnelHealth } from './tunnel-health.ts';

/** Endpoints are tried blindly once the tunnel is dead, and neither a packet nor a reply has arrived for this long. */
const SILENCE_MS = 1_500;
/** The least time between two invited rounds, which are those that a probe from the peer triggers. */
const INVITED_PAUSE_MS = 500;
/**
 * For this long after a direct reply, the peer's probes trigger no round. Otherwise two hosts could trigger
 * each other forever.
 */
const KNOWN_MS = 3_000;
/** For this long after a peer has announced another address, its former address is replaced even if it works. */
const RETIRE_MS = 10_000;
const RETIRE_PAUSE_MS = 1_000;
const NEVER = Number.POSITIVE_INFINITY;
const LONG_AGO = Number.NEGATIVE_INFINITY;

/** What a search needs to know of the other peers. */
export interface Relays {
  /** False in a cluster without NAT, in which no probes are sent. */
  readonly isEnabled: boolean;
  isRelay(endpoint: UdpEndpoint): boolean;
  /** Whether the relay at this endpoint offers to relay, and is reached without a relay. */
  isUsable(endpoint: UdpEndpoint): boolean;
  /** The endpoints of `target` at all usable relays, the most promising first. */
  usable(target: Lease): readonly UdpEndpoint[];
  /**
   * Whether this host may try the relay without probes. Hosts are ranked, and only a higher-ranking relay
   * qualifies, so two hosts never relay through each other.
   */
  outranksUs(endpoint: UdpEndpoint): boolean;
}

/** A change of a peer's endpoint in the kernel. */
export interface Move {
  readonly publicKey: string;
  readonly from: UdpEndpoint;
  readonly to: UdpEndpoint;
  /** True if the same move was made before, and packets that were still in flight have undone it. */
  readonly isContested: boolean;
}

export class PeerSearch {
  readonly publicKey: string;
  readonly candidates: Candidates;
  readonly health = new TunnelHealth();
  lease: Lease;
  /** The endpoint in the kernel. */
  current: UdpEndpoint;
  isBusy = true;
  /** The round trip through the tunnel. */
  rttMs: number | null = null;
  readonly #relays: Relays;
  readonly #holdDown = new HoldDown();
  #blind = new BlindSearch();
  #works = true;
  /**
   * The number of probe rounds since the endpoint or its health last changed. `#turn` also counts rounds, to
   * rotate the relays, but is never reset.
   */
  #rounds = 0;
  #turn = 0;
  #roundAtMs = LONG_AGO;
  #isInvited = false;
  #invitedAtMs = LONG_AGO;
  #replies: Reply[] = [];
  #chooseAtMs = NEVER;
  #directReplyAtMs = LONG_AGO;
  /** Since when the tunnel is dead and no probe has had a reply; infinite while it is not dead. */
  #silentSinceMs = NEVER;
  #retired: { readonly endpoint: UdpEndpoint; readonly untilMs: number; dueMs: number } | null = null;
  #lastMove: Move | null = null;

  constructor(publicKey: string, lease: Lease, direct: DirectEndpoints, relays: Relays) {
    this.publicKey = publicKey;
    this.lease = lease;
    this.candidates = new Candidates(direct);
    this.current = direct.announced;
    this.#relays = relays;
  }

  get kind(): EndpointKind {
    return this.kindOf(this.current);
  }

  /** False if the tunnel is dead, or leads through a relay that must not be used. */
  get works(): boolean {
    return this.#works;
  }

  kindOf(endpoint: UdpEndpoint): EndpointKind {
    if (this.#relays.isRelay(endpoint)) return 'relay';
    return endpoint.ip === this.candidates.direct.local?.ip ? 'local' : 'public';
  }

  setLease(lease: Lease, direct: DirectEndpoints, nowMs: number): void {
    const before = this.candidates.direct;
    this.lease = lease;
    this.candidates.direct = direct;
    const hasMoved = !isSameEndpoint(before.announced, direct.announced);
    if (hasMoved && lease.attributes.behindNat !== true)
      this.#retired = { endpoint: before.announced, untilMs: nowMs + RETIRE_MS, dueMs: nowMs };
    if (hasMoved) this.#blind = new BlindSearch();
    if (hasMoved || !isSameEndpoint(before.local, direct.local)) this.hurry();
  }

  observe(seen: Observation, nowMs: number): void {
    if (this.kindOf(seen.endpoint) !== this.kind) this.hurry();
    this.current = seen.endpoint;
    this.isBusy = seen.isBusy;
    this.rttMs = seen.rttMs;
    this.health.observe(seen, nowMs);
    const { state } = this.health;
    this.#silentSinceMs = state === 'dead' ? Math.min(this.#silentSinceMs, nowMs) : NEVER;
    if (state !== 'up') return;
    this.#blind = new BlindSearch();
    if (this.kind === 'local') this.candidates.noteLocal();
  }

  /** Evaluates the current endpoint. To be called when all peers have been observed, since one of them may be its relay. */
  review(): void {
    const works = this.health.state !== 'dead' && this.#isAllowed(this.current);
    if (works !== this.#works) this.hurry();
    this.#works = works;
  }

  /** Restarts the back-off of the rounds. */
  hurry(): void {
    this.#rounds = 0;
  }

  /**
   * When the next round is due. With `needsProof`, the peer's local address is probed even if the tunnel already
   * uses it, so that the peer can prove that it holds its key there (local-proofs.ts).
   */
  roundDueMs(needsProof: boolean): number {
    if (!this.#relays.isEnabled) return NEVER;
    const canImprove =
      this.kind === 'relay' || (this.kind === 'public' && this.candidates.direct.local !== null);
    const isWanted = !this.#works || canImprove || (needsProof && this.kind === 'local');
    return Math.min(
      isWanted ? this.#regularDueMs : NEVER,
      this.#isInvited ? this.#invitedAtMs + INVITED_PAUSE_MS : NEVER,
    );
  }

  get #regularDueMs(): number {
    return this.#roundAtMs + roundPauseMs(this.#rounds, this.isBusy);
  }

  /** Starts the round that is due, and returns the endpoints to probe. */
  startRound(nowMs: number): readonly UdpEndpoint[] {
    const { candidates } = this;
    const local = candidates.takeLocal(nowMs);
    if (this.#isInvited && nowMs >= this.#invitedAtMs + INVITED_PAUSE_MS) {
      // No relay is probed here, because a relayed probe would trigger a round at the peer in turn.
      this.#isInvited = false;
      this.#invitedAtMs = nowMs;
      return distinct([local, ...candidates.public]);
    }
    this.#rounds += 1;
    this.#roundAtMs = nowMs;
    if (this.#works && this.kind !== 'relay') return distinct([local]);
    const relays = candidates.pickRelays(this.#relays.usable(this.lease), this.#turn++);
    return distinct([local, ...candidates.public, this.current, ...relays]).filter((to) =>
      this.#isAllowed(to),
    );
  }

  /**
   * Records a probe from the peer, and schedules a round of probes if that may help. A relayed probe means
   * that the peer has just opened its NAT router for this host's probes. A direct probe may show an endpoint
   * that works.
   */
  probed(source: UdpEndpoint, mapped: UdpEndpoint | null, nowMs: number): void {
    const kind = this.kindOf(source);
    this.candidates.noteProbe(source, kind, mapped);
    const isOfUse = kind !== 'public' || !this.#works || compareKinds(kind, this.kind) < 0;
    if (isOfUse && nowMs - this.#directReplyAtMs >= KNOWN_MS) this.#isInvited = true;
  }

  replied(endpoint: UdpEndpoint, rttMs: number, nowMs: number): void {
    const kind = this.kindOf(endpoint);
    const timesFaster = kind === 'relay' ? this.candidates.noteRelayReply(endpoint, rttMs, this.current) : 0;
    if (kind !== 'relay') this.#directReplyAtMs = nowMs;
    this.#replies.push({ endpoint, kind, rttMs, timesFaster });
    this.#chooseAtMs = Math.min(this.#chooseAtMs, nowMs + GATHER_MS);
    if (this.#silentSinceMs === NEVER) return;
    // The peer's agent runs, so wait for the next round before trying anything blindly.
    this.#silentSinceMs = Math.max(nowMs, this.#regularDueMs);
  }

  /** When `decide` has something to do. */
  get decisionDueMs(): number {
    return Math.min(this.#chooseAtMs, this.#retired?.dueMs ?? NEVER, this.#blindDueMs);
  }

  get #blindDueMs(): number {
    if (!this.#relays.isEnabled && isSameEndpoint(this.current, this.candidates.direct.announced))
      return NEVER;
    const silentSinceMs = Math.max(this.#silentSinceMs, this.health.receivedAtMs);
    return Math.max(silentSinceMs + SILENCE_MS, this.#blind.dueMs(this.isBusy));
  }

  /**
   * The endpoint change to make in the kernel now; null if there is none. Assumes that the caller makes it.
   */
  decide(nowMs: number): Move | null {
    const to = this.#chooseAnnounced(nowMs) ?? this.#chooseReplying(nowMs) ?? this.#chooseBlindly(nowMs);
    if (to === null) return null;
    const [from, last] = [this.current, this.#lastMove];
    const isContested = last !== null && isSameEndpoint(last.from, from) && isSameEndpoint(last.to, to);
    this.#lastMove = { publicKey: this.publicKey, from, to, isContested };
    this.current = to;
    return this.#lastMove;
  }

  #chooseAnnounced(nowMs: number): UdpEndpoint | null {
    const retired = this.#retired;
    if (retired === null || nowMs < retired.dueMs) return null;
    retired.dueMs = nowMs + RETIRE_PAUSE_MS;
    if (nowMs >= retired.untilMs) this.#retired = null;
    return isSameEndpoint(this.current, retired.endpoint) ? this.candidates.direct.announced : null;
  }

  #chooseReplying(nowMs: number): UdpEndpoint | null {
    if (nowMs < this.#chooseAtMs) return null;
    const replies = this.#replies.filter(({ endpoint }) => this.#isAllowed(endpoint));
    this.#replies = [];
    this.#chooseAtMs = NEVER;
    const to = chooseEndpoint({ endpoint: this.current, kind: this.kind, works: this.#works }, replies);
    return to !== null && (!this.#works || this.#holdDown.tryMove(nowMs)) ? to : null;
  }

  #chooseBlindly(nowMs: number): UdpEndpoint | null {
    if (nowMs < this.#blindDueMs) return null;
    const isAllowed = (endpoint: UdpEndpoint): boolean => this.#isAllowed(endpoint);
    return this.#blind.next(this.current, (passes) => this.#blindPass(passes), isAllowed, nowMs);
  }

  /**
   * The endpoints to try without probes, the most promising first. The last one stays in the kernel if none
   * works.
   */
  #blindPass(passes: number): readonly UdpEndpoint[] {
    const { candidates } = this;
    const { announced } = candidates.direct;
    if (!this.#relays.isEnabled) return [announced];
    const { lastWorking } = this.health;
    const hasLostRelay = lastWorking !== null && !this.#isAllowed(lastWorking);
    // Use only higher-ranking relays, unless the last working relay was lost. If the peer itself is dead, all
    // hosts search for it, and two of them must not relay to it through each other.
    const safe = this.#relays.usable(this.lease).filter((to) => hasLostRelay || this.#relays.outranksUs(to));
    const relays = candidates.pickRelays(safe, passes);
    const direct = [candidates.likelyLocal, ...candidates.public];
    const isDirectLikely = candidates.likelyLocal !== null || this.lease.attributes.behindNat !== true;
    const others = isDirectLikely && this.kind !== 'relay' ? [...direct, ...relays] : [...relays, ...direct];
    const rest = lastWorking === null || hasLostRelay ? announced : lastWorking;
    return [...distinct([lastWorking, ...others]), rest];
  }

  #isAllowed(endpoint: UdpEndpoint): boolean {
    return !this.#relays.isRelay(endpoint) || this.#relays.isUsable(endpoint);
  }
}

/**
 * Simulates the network around a path table, from one seed: peers with two paths each, which lose, delay and block packets
 * in either direction, and an agent that is restarted. The checks compare the selected paths with what every path really
 * does, and know nothing of the table's inner state.
 */
import { Random } from '../../raft/sim/random.ts';
import type { InheritedPath, PathTarget } from '../../src/dataplane/paths/path-setup.ts';
import type { PathTable, Probe } from '../../src/dataplane/paths/path-table.ts';
import { type Cidr, toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';

/** The paths of a simulated peer. */
const PATH_KINDS = ['direct', 'vxlan'] as const;
type PathKind = (typeof PATH_KINDS)[number];

function simulated(kind: string | null): PathKind | null {
  return PATH_KINDS.find((one) => one === kind) ?? null;
}

export type MakeTable = (random: () => number, nowMs: number) => PathTable;

export interface PathRun {
  /** The rule that was broken, and where; null when none was. */
  readonly violation: string | null;
  readonly leaves: number;
  readonly returns: number;
  /** How often a live path was left, which is allowed only where loss is so high that chance can silence a path. */
  readonly falseLeaves: number;
  readonly probes: number;
}

const SECOND = 1_000;
const LINK_MTU: Readonly<Record<PathKind, number>> = { direct: 1500, vxlan: 1450 };
const BLIP_MS = 6 * SECOND;
/** The time allowed to notice that the MTU in use is too large, and to find the right one. */
const SEARCH_MS = 15 * SECOND;
/** The time in which every path to a busy peer, dead or not, is probed a few times. */
const ASKED_MS = 5 * SECOND;
/** The interval at which the agent learns which peers carry packets. */
const ACTIVITY_MS = 1_000;
/** A peer's allowance of urgent probes, and what it regains meanwhile. */
const ALLOWED_IN_TEN_SECONDS = 35;

/** The real state of one path to one peer. */
class Wire {
  blocked = { out: false, in: false };
  /** When the path was last blocked or unblocked. */
  blockedAtMs = Number.NEGATIVE_INFINITY;
  blockedSinceMs = 0;
  /** When the last blockage ended that was long enough for probes at any interval to notice. */
  deadAtMs = Number.NEGATIVE_INFINITY;
  /** When the agent got the last answer by this path. */
  answeredAtMs = Number.NEGATIVE_INFINITY;
  loss = 0;
  delayMs = 0.5;
  mtu = 1500;

  get alive(): boolean {
    return !this.blocked.out && !this.blocked.in;
  }
}

class SimulatedPeer {
  readonly subnet: Cidr;
  readonly wires: Readonly<Record<PathKind, Wire>> = { direct: new Wire(), vxlan: new Wire() };
  /** True while packets are exchanged with the peer. */
  active = true;
  /** True if a packet filter of the peer drops every probe, but no other packet. */
  mute = false;
  onLink = true;
  /** When `onLink` last changed. */
  onLinkSinceMs = 0;
  kind: PathKind | null = null;
  /** The MTU of the route to this peer. */
  mtu: number | null = null;
  /** Since when the peer is on a dead path while the other one is alive. */
  stuckSinceMs: number | null = null;
  /** When the peer was last idle. */
  idleAtMs = Number.NEGATIVE_INFINITY;
  /** When a path was last left that only chance had kept silent. */
  misledAtMs = Number.NEGATIVE_INFINITY;
  /** When the selected path last changed. */
  kindSinceMs = 0;
  /** When the real MTU of the paths last changed. */
  lengthSinceMs = 0;
  directProven = false;
  lookedAway = false;
  returnedAtMs = Number.NEGATIVE_INFINITY;
  changes = 0;
  /** When a short probe or its reply was last lost. */
  missedAtMs = 0;
  /** When the probes of the last ten seconds were sent that count towards the peer's allowance. */
  #allowedAtMs: readonly number[] = [];

  constructor(number: number) {
    this.subnet = toCidr(`10.${5 + (number >> 8)}.${number & 255}.0/24`);
  }

  /** Whether a short probe is outside the host's rate limit, as some are while a path is new or has just lost a probe. */
  takeAllowance(nowMs: number): boolean {
    if (nowMs - Math.max(this.missedAtMs, this.onLinkSinceMs) > ASKED_MS) return false;
    const recent = this.#allowedAtMs.filter((atMs) => atMs > nowMs - 10 * SECOND);
    if (recent.length >= ALLOWED_IN_TEN_SECONDS) return false;
    this.#allowedAtMs = [...recent, nowMs];
    return true;
  }

  target(): PathTarget {
    const via = toIp('10.99.1.12');
    return {
      subnet: this.subnet,
      paths: [
        this.onLink
          ? { kind: 'direct', possible: true, via, mtu: LINK_MTU.direct }
          : { kind: 'direct', possible: false, wanted: true, reason: 'it is behind a router' },
        { kind: 'vxlan', possible: true, via, mtu: LINK_MTU.vxlan },
      ],
    };
  }
}

interface Timed {
  readonly atMs: number;
  readonly run: () => void;
}

/** The kind of world that a seed draws. */
interface Profile {
  readonly peers: number;
  /** The probability that a round trip is lost. */
  readonly loss: number;
  /** The number of faults per peer and second. */
  readonly faults: number;
  /** How many peers carry packets at a time; null where all do, or where each begins and ends by itself. */
  readonly active: number | null;
  /** True if each fault hits all peers at once. */
  readonly wide: boolean;
  readonly restarts: boolean;
  readonly idles: boolean;
  readonly lookups: boolean;
  readonly delayMs: number;
  /** True if some paths carry shorter packets than their links. */
  readonly limits: boolean;
  /** True if the real MTUs change during the run. */
  readonly narrows: boolean;
}

function drawProfile(random: Random): Profile {
  const crowd = random.chance(0.1);
  const loss = crowd ? 0 : (random.pick([0, 0, 0.02, 0.1, 0.2, 0.2]) ?? 0);
  return {
    peers: crowd ? random.integer(5, 12) : random.integer(1, 4),
    loss,
    // A crowd gets fewer faults per peer: the probe budget assumes that few of many hosts fail at a time.
    faults: (random.pick([0, 0.01, 0.03, 0.1]) ?? 0) / (crowd ? 4 : 1),
    active: null,
    wide: !crowd && random.chance(0.3),
    restarts: !crowd && random.chance(0.3),
    idles: random.chance(0.3),
    lookups: random.chance(0.15),
    delayMs: random.pick([0.2, 2, 20, 100]) ?? 1,
    limits: random.chance(0.3),
    narrows: random.chance(0.2),
  };
}

/** A world of many peers, few of which are busy at a time. */
function drawFleet(random: Random): Profile {
  const peers = 500;
  return {
    ...drawProfile(random),
    peers,
    active: random.integer(1, 8),
    idles: true,
    loss: random.pick([0, 0, 0.02]) ?? 0,
    faults: 2 / peers / 100,
    wide: false,
    restarts: false,
    lookups: false,
    limits: false,
    narrows: false,
  };
}

export class PathWorld {
  readonly #seed: number;
  readonly #random: Random;
  readonly #profile: Profile;
  readonly #make: MakeTable;
  readonly #peers: readonly SimulatedPeer[];
  readonly #busyUntil = new Map<Cidr, number>();
  readonly #sentAtMs: number[] = [];
  readonly #timed: Timed[] = [];
  #table: PathTable;
  #startedAtMs = 0;
  #nowMs = 0;
  #running = true;
  #wakeAtMs = 0;
  #violation: string | null = null;
  readonly #count = { leaves: 0, returns: 0, falseLeaves: 0, probes: 0 };

  constructor(make: MakeTable, seed: number, fleet = false) {
    this.#seed = seed;
    this.#random = new Random(seed);
    this.#profile = (fleet ? drawFleet : drawProfile)(this.#random.fork());
    this.#make = make;
    const { peers, loss, delayMs, limits } = this.#profile;
    this.#peers = Array.from({ length: peers }, (_, i) => new SimulatedPeer(i + 1));
    for (const peer of this.#peers) {
      peer.mute = this.#random.chance(0.05);
      for (const kind of PATH_KINDS) {
        // Each direction loses so much that both together lose `loss`.
        peer.wires[kind].loss = 1 - Math.sqrt(1 - loss);
        peer.wires[kind].delayMs = delayMs * (0.5 + this.#random.next());
      }
      if (limits && this.#random.chance(0.5))
        peer.wires.direct.mtu = peer.wires.vxlan.mtu = this.#random.integer(1000, 1500);
    }
    this.#table = this.#newTable();
  }

  run(seconds: number): PathRun {
    this.#plan(seconds * SECOND);
    this.#start(new Map());
    while (this.#violation === null) {
      const next = this.#nextMs();
      if (next > seconds * SECOND) break;
      this.#nowMs = next;
      this.#step();
    }
    this.#checkRate();
    return { violation: this.#violation, ...this.#count };
  }

  #newTable(): PathTable {
    const random = this.#random.fork();
    return this.#make(() => random.next(), this.#nowMs);
  }

  /** Draws all faults, restarts and other changes of the run in advance. */
  #plan(endMs: number): void {
    const { active, faults, wide, restarts, idles, lookups, narrows } = this.#profile;
    const random = this.#random.fork();
    if (active !== null) this.#planTurns(random, active, endMs);
    for (const peer of this.#peers) {
      for (let at = random.next() * 20; at < endMs / SECOND; at += 1 + random.next() * 2)
        if (random.chance(faults * 2)) this.#planFault(random, wide ? this.#peers : [peer], at * SECOND);
      if (idles && active === null && random.chance(0.5)) this.#planActivity(random, peer, endMs);
      if (lookups) this.#planLookups(random, peer, endMs);
      if (narrows) this.#planLengths(random, peer, endMs);
    }
    if (restarts)
      for (let at = random.next() * 60; at < endMs / SECOND; at += 5 + random.next() * 60)
        this.#at(at * SECOND, () => this.#restart(random.next() * 5 * SECOND));
  }

  #planFault(random: Random, peers: readonly SimulatedPeer[], atMs: number): void {
    const kinds = random.pick<readonly PathKind[]>([['direct'], ['direct'], ['vxlan'], PATH_KINDS]) ?? [];
    const directions = random.pick([['out'], ['in'], ['out', 'in']] as const) ?? [];
    const lastsMs = (random.pick([1, 1, 1, 20, 20, 60]) ?? 1) * SECOND * (0.2 + 2 * random.next());
    const set = (blocked: boolean) => (): void => {
      for (const { wires } of peers)
        for (const kind of kinds)
          for (const direction of directions) {
            const wire = wires[kind];
            if (wire.alive) wire.blockedSinceMs = this.#nowMs;
            wire.blocked[direction] = blocked;
            wire.blockedAtMs = this.#nowMs;
            if (wire.alive && this.#nowMs - wire.blockedSinceMs > BLIP_MS) wire.deadAtMs = this.#nowMs;
          }
    };
    this.#at(atMs, set(true));
    this.#at(atMs + lastsMs, set(false));
  }

  #planActivity(random: Random, peer: SimulatedPeer, endMs: number): void {
    peer.active = false;
    for (let at = random.next() * 20 * SECOND; at < endMs; at += random.next() * 60 * SECOND)
      this.#at(at, () => {
        peer.active = !peer.active;
      });
  }

  /** Plans that one peer after the other goes idle while another becomes busy. Faults hit busy peers most. */
  #planTurns(random: Random, active: number, endMs: number): void {
    const speaking: SimulatedPeer[] = [];
    for (const peer of this.#peers) peer.active = false;
    for (let at = 0; at < endMs; at += (speaking.length < active ? 0.1 : 5 + random.next() * 20) * SECOND) {
      const next = random.pick(this.#peers.filter((peer) => !speaking.includes(peer)));
      const last = speaking.length < active ? undefined : speaking.shift();
      if (next === undefined) continue;
      speaking.push(next);
      this.#at(at, () => {
        next.active = true;
        if (last !== undefined) last.active = false;
      });
      if (random.chance(0.3)) this.#planFault(random, [next], at + (random.next() * 20 - 5) * SECOND);
    }
  }

  #planLookups(random: Random, peer: SimulatedPeer, endMs: number): void {
    for (let at = random.next() * 60 * SECOND; at < endMs; at += random.next() * 60 * SECOND)
      this.#at(at, () => {
        peer.onLink = !peer.onLink;
        peer.onLinkSinceMs = this.#nowMs;
        peer.lookedAway = true;
        if (this.#running) this.#setTargets(new Map());
      });
  }

  #planLengths(random: Random, peer: SimulatedPeer, endMs: number): void {
    for (let at = random.next() * 60 * SECOND; at < endMs; at += (20 + random.next() * 100) * SECOND) {
      const mtu = random.chance(0.2) ? 1500 : random.integer(1000, 1500);
      this.#at(at, () => {
        peer.wires.direct.mtu = peer.wires.vxlan.mtu = mtu;
        peer.lengthSinceMs = this.#nowMs;
      });
    }
  }

  /** Plans an event. The queue is sorted with the latest event first, and most new events belong near its end. */
  #at(atMs: number, run: () => void): void {
    const place = this.#timed.findLastIndex((event) => event.atMs >= atMs) + 1;
    this.#timed.splice(place, 0, { atMs, run });
  }

  #nextMs(): number {
    const timed = this.#timed.at(-1)?.atMs ?? Number.POSITIVE_INFINITY;
    return Math.min(timed, this.#running ? this.#wakeAtMs : Number.POSITIVE_INFINITY);
  }

  #step(): void {
    while ((this.#timed.at(-1)?.atMs ?? Number.POSITIVE_INFINITY) <= this.#nowMs) this.#timed.pop()?.run();
    if (this.#running) {
      const { probes, wakeAtMs } = this.#table.step(this.#nowMs);
      this.#wakeAtMs = wakeAtMs;
      for (const probe of probes) this.#send(probe);
    }
    for (const peer of this.#peers) this.#check(peer);
  }

  #restart(downMs: number): void {
    if (!this.#running) return;
    this.#running = false;
    this.#at(this.#nowMs + downMs, () => {
      this.#table = this.#newTable();
      const known = this.#peers.flatMap(({ subnet, kind, mtu }) =>
        kind === null ? [] : { subnet, kind, mtu },
      );
      this.#start(new Map(known.map(({ subnet, ...route }) => [subnet, route])));
    });
  }

  #start(inherited: ReadonlyMap<Cidr, InheritedPath>): void {
    this.#running = true;
    this.#startedAtMs = this.#nowMs;
    this.#wakeAtMs = this.#nowMs;
    for (const peer of this.#peers) peer.stuckSinceMs = null;
    this.#setTargets(inherited);
    if (this.#profile.idles) this.#watchActivity(this.#startedAtMs);
  }

  #setTargets(inherited: ReadonlyMap<Cidr, InheritedPath>): void {
    this.#table.setTargets(
      this.#peers.map((peer) => peer.target()),
      inherited,
      this.#nowMs,
    );
  }

  #watchActivity(startedAtMs: number): void {
    if (startedAtMs !== this.#startedAtMs) return;
    for (const { subnet, active } of this.#peers)
      if (active) this.#busyUntil.set(subnet, this.#nowMs + 10 * SECOND);
    const busy = [...this.#busyUntil].filter(([, untilMs]) => untilMs >= this.#nowMs);
    this.#table.setBusy(new Set(busy.map(([subnet]) => subnet)), this.#nowMs);
    this.#at(this.#nowMs + ACTIVITY_MS, () => this.#watchActivity(startedAtMs));
  }

  #send({ id, subnet, kind: probed, length }: Probe): void {
    const kind = simulated(probed);
    if (kind === null) throw new Error(`a probe on the path ${probed}, which no peer has`);
    this.#count.probes++;
    const peer = this.#peers.find((each) => each.subnet === subnet);
    if (peer === undefined) return;
    if (length !== null || !peer.takeAllowance(this.#nowMs)) this.#sentAtMs.push(this.#nowMs);
    const lose = (): void => {
      if (length === null) peer.missedAtMs = this.#nowMs;
    };
    const wire = peer.wires[kind];
    const fits = length === null || length <= Math.min(wire.mtu, LINK_MTU[kind]);
    const isDropped = peer.mute || (kind === 'direct' && !peer.onLink) || !fits || wire.blocked.out;
    if (isDropped || this.#random.chance(wire.loss)) {
      lose();
      return;
    }
    const table = this.#table;
    this.#at(this.#nowMs + wire.delayMs, () => {
      if (wire.blocked.in || this.#random.chance(wire.loss)) return lose();
      this.#at(this.#nowMs + wire.delayMs, () => {
        if (!this.#running || table !== this.#table) return;
        wire.answeredAtMs = this.#nowMs;
        table.answered(id, this.#nowMs);
      });
    });
  }

  #check(peer: SimulatedPeer): void {
    if (!peer.active) peer.idleAtMs = this.#nowMs;
    const { selection, paths } = this.#table.peers.get(peer.subnet) ?? {};
    if (!this.#running || selection === undefined || paths === undefined) return;
    const kind = simulated(selection.kind);
    if (kind !== peer.kind) this.#checkChange(peer, kind);
    if (peer.mute) {
      this.#checkMute(peer);
      return;
    }
    if (selection.state === 'direct') peer.directProven = true;
    this.#checkStuck(peer);
    this.#checkWell(peer);
    const used = paths.find((path) => path.kind === kind);
    if (kind !== null && used !== undefined) this.#checkMtu(peer, kind, used.mtu.mtu);
  }

  #checkChange(peer: SimulatedPeer, kind: PathKind | null): void {
    const before = peer.kind;
    peer.kind = kind;
    peer.kindSinceMs = this.#nowMs;
    peer.changes++;
    if (before === null) return;
    if (kind === null) {
      this.#broken('an unproven or dead path is never torn down', peer);
      return;
    }
    this.#count[kind === 'direct' ? 'returns' : 'leaves']++;
    if (peer.mute) return;
    const left = peer.wires[before];
    const agoMs = this.#nowMs - left.blockedAtMs;
    // An idle peer is probed once a minute. A path that was dead at that probe is left as soon as the other path
    // answers, even if the first has recovered unnoticed. No packet is lost by that.
    const wasUnasked = this.#nowMs - peer.idleAtMs < ASKED_MS && left.answeredAtMs < left.blockedAtMs;
    const wasDead = !left.alive || agoMs < ASKED_MS || wasUnasked;
    if (kind === 'vxlan' && peer.onLink && !wasDead) this.#misled(peer, 'a path that is alive is not left');
    if (kind === 'direct' && peer.directProven) this.#checkReturn(peer, wasDead);
  }

  #checkReturn(peer: SimulatedPeer, forced: boolean): void {
    const sinceMs = this.#nowMs - peer.returnedAtMs;
    peer.returnedAtMs = this.#nowMs;
    if (forced) return;
    if (sinceMs < 60 * SECOND) this.#broken(`a return at most once a minute, not after ${sinceMs} ms`, peer);
    const seen = !peer.lookedAway && !this.#profile.idles && this.#peers.length <= 4;
    if (seen && this.#nowMs - peer.wires.direct.deadAtMs < 9.5 * SECOND)
      this.#misled(peer, 'a return needs ten seconds of proof');
  }

  /** Counts a wrong change of path. It is allowed only on lossy paths, where chance now and then loses a whole row of probes. */
  #misled(peer: SimulatedPeer, rule: string): void {
    this.#count.falseLeaves++;
    peer.misledAtMs = this.#nowMs;
    if (this.#profile.loss <= 0.02) this.#broken(rule, peer);
  }

  #checkMute(peer: SimulatedPeer): void {
    if (peer.changes > 2 && !this.#profile.lookups) this.#broken('an unproven path stays', peer);
    const { restarts, idles } = this.#profile;
    const settled = this.#nowMs - Math.max(this.#startedAtMs, peer.onLinkSinceMs) > 20 * SECOND;
    if (settled && !restarts && !idles && peer.kind !== (peer.onLink ? 'direct' : 'vxlan'))
      this.#broken('an unproven path is what the lookup says', peer);
  }

  #checkStuck(peer: SimulatedPeer): void {
    const { kind, wires, onLink } = peer;
    const other = wires[kind === 'direct' ? 'vxlan' : 'direct'];
    const otherIsAlive = other.alive && (kind === 'direct' || onLink);
    const stuck = kind !== null && peer.active && !wires[kind].alive && otherIsAlive;
    if (!stuck) peer.stuckSinceMs = null;
    else peer.stuckSinceMs ??= this.#nowMs;
    if (peer.stuckSinceMs !== null && this.#nowMs - peer.stuckSinceMs > 3 * SECOND)
      this.#broken(
        `on a dead path for more than 3 s while ${kind === 'direct' ? 'vxlan' : 'direct'} is alive`,
        peer,
      );
  }

  #wellForMs(peer: SimulatedPeer): number {
    const { direct, vxlan: tunnel } = peer.wires;
    const { onLinkSinceMs, misledAtMs } = peer;
    const since = [direct.blockedAtMs, tunnel.blockedAtMs, onLinkSinceMs, misledAtMs, this.#startedAtMs];
    return direct.alive && tunnel.alive && peer.onLink ? this.#nowMs - Math.max(...since) : 0;
  }

  #checkWell(peer: SimulatedPeer): void {
    if (!peer.active || this.#profile.idles) return;
    const wellMs = this.#wellForMs(peer);
    const crowd = this.#peers.length > 8;
    const allowedMs =
      peer.directProven || crowd || this.#profile.loss > 0 || this.#profile.restarts ? 90 * SECOND : SECOND;
    // A return within the last minute delays the next one.
    const waitMs = Math.max(0, 61 * SECOND - (this.#nowMs - wellMs - peer.returnedAtMs));
    if (wellMs > allowedMs + waitMs && peer.kind !== 'direct')
      this.#broken(`direct has been well for ${allowedMs} ms and is not used`, peer);
  }

  #checkMtu(peer: SimulatedPeer, kind: PathKind, mtu: number): void {
    const real = Math.min(LINK_MTU[kind], peer.wires[kind].mtu);
    const before = peer.mtu;
    peer.mtu = mtu;
    if (mtu === real) return;
    const isSettled = this.#nowMs - Math.max(peer.kindSinceMs, peer.lengthSinceMs) > ASKED_MS;
    if (before === real && mtu > real && isSettled)
      this.#broken(`what ${kind} carries was known and is forgotten`, peer);
    if (this.#profile.loss > 0 || this.#profile.idles || this.#peers.length > 4) return;
    const settledMs = this.#nowMs - Math.max(peer.kindSinceMs, peer.lengthSinceMs);
    if (Math.min(settledMs, this.#wellForMs(peer)) > (mtu < real ? 62 * SECOND : 0) + SEARCH_MS)
      this.#broken(`the MTU of ${kind} is ${real} and not ${mtu}`, peer);
  }

  #checkRate(): void {
    let first = 0;
    for (const [last, atMs] of this.#sentAtMs.entries()) {
      while ((this.#sentAtMs[first] ?? atMs) < atMs - 10 * SECOND) first++;
      // Twenty probes a second, and on top of them the reserve and the burst of regular probes.
      if (last - first + 1 > 261 && !this.#profile.restarts) {
        this.#violation ??= `seed ${this.#seed}: ${last - first + 1} probes in ten seconds`;
        return;
      }
    }
  }

  #broken(rule: string, peer: SimulatedPeer): void {
    const at = (this.#nowMs / SECOND).toFixed(3);
    this.#violation ??= `seed ${this.#seed}, ${at} s, ${peer.subnet}: ${rule} (${JSON.stringify(this.#profile)})`;
  }
}

/**
 * How often probes are sent: the interval for each path, and a budget for all paths of the host together. Probes are most
 * frequent where a reply decides something: on a path that has just stopped responding and on the one that could take its
 * place, then on a new path, then on the path in use. The paths to a peer that carries no packets are hardly ever
 * probed. Pure; time and packet counters come in as parameters.
 */

import { ALL_BUSY_SUBNETS_MAX, isPreferred } from '../../api/path-kinds.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Evidence } from './evidence.ts';
import { hasFailed, type KnownPath, type PathSelection } from './path-selection.ts';
import { upPaths } from './udp-check.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

/** The probe interval when the path in use has just stopped responding. */
const SUSPECT_MS = 125;
/** How long even a dead spare path is probed quickly after the path in use has stopped responding. */
const SUSPECT_FOR_MS = 4 * SECOND;
/** The probe intervals of a new path: a few quick probes, then slower ones, as the other host may not be ready yet. */
const NEW_MS = 200;
const NEW_QUICK_PROBES = 4;
const NEW_SLOW_MS = 500;
const NEW_FOR_MS = 5 * SECOND;
/** The probe intervals of the path in use and of the others, while all are up. */
const USED_MS = 500;
const UNUSED_MS = 5 * SECOND;
/** The probe interval of a preferred path that failed, and has to stay up for a while before it is used again. */
const RETURNING_MS = SECOND;
/** The probe interval of the path that could replace a dead one. */
const REPLACEMENT_MS = 250;
/** The probe intervals of a path in use that is dead, at first and after a minute. */
const DEAD_MS = SECOND;
const LONG_DEAD_MS = 4 * SECOND;
const LONG_DEAD_AFTER_MS = MINUTE;
/** The probe intervals of the paths to a peer with which no packets are exchanged. */
const IDLE_USED_MS = MINUTE;
const IDLE_UNUSED_MS = 5 * MINUTE;
/** The intervals of the full-length probes that check a path's MTU. */
const FULL_LENGTH_USED_MS = 4 * SECOND;
const FULL_LENGTH_UNUSED_MS = 30 * SECOND;
const FULL_LENGTH_IDLE_MS = 15 * MINUTE;
/** The probe interval of a path that seems to pass only pings. Each of these probes begins a round of its `UdpCheck`. */
const UDP_SUSPECT_MS = 250;
/** The least time between two other rounds, for a busy peer and for an idle one. */
const UDP_ROUND_MS = 4 * SECOND;
const UDP_ROUND_IDLE_MS = 15 * MINUTE;
/** The most agent probes of such rounds to all busy peers together: half of what refills the budget's reserve. */
const UDP_PROBES_PER_SECOND = 2.5;

export interface ProbeInterval {
  readonly everyMs: number;
  /** An urgent probe may use `PEER_ALLOWANCE` and the reserve of `ProbeBudget`, and its interval is not stretched. */
  readonly urgent: boolean;
}

/** What the probe rate of a path depends on, apart from the path itself. */
interface PeerState {
  readonly paths: readonly KnownPath[];
  readonly selection: PathSelection;
  /** Whether the peer carried packets recently. */
  readonly busy: boolean;
}

/** The interval between two short probes on a path. `addedMs` is when its probing began or last started over. */
export function probeInterval(
  { kind, evidence: own, udp, addedMs }: KnownPath & { readonly addedMs: number },
  { paths, selection, busy }: PeerState,
  nowMs: number,
): ProbeInterval {
  const isNew = own.state === 'unknown' || (!own.everAnswered && nowMs - addedMs < NEW_FOR_MS);
  if (isNew) return urgent(own.lossesInRow < NEW_QUICK_PROBES ? NEW_MS : NEW_SLOW_MS);
  if (busy && udp.isSuspect && !isSuspect(own) && upPaths(paths)[0]?.kind === kind)
    return urgent(UDP_SUSPECT_MS);
  const used = paths.find((path) => path.kind === selection.kind);
  if (used === undefined || used.kind === kind) {
    if (isSuspect(own)) return urgent(busy ? SUSPECT_MS : REPLACEMENT_MS);
    if (paths.some((other) => other.setup.possible && isAboutToBeLeft(own, other.evidence)))
      return urgent(SUSPECT_MS);
    if (!busy) return regular(IDLE_USED_MS);
    return regular(own.state === 'dead' ? deadIntervalMs(own, nowMs) : USED_MS);
  }
  if (isReplacementWanted(own, used.evidence, nowMs)) return urgent(REPLACEMENT_MS);
  if (!busy) return regular(IDLE_UNUSED_MS);
  if (used.evidence.state === 'dead')
    return regular(isLongDead(used.evidence, nowMs) ? USED_MS : REPLACEMENT_MS);
  const isReturning = own.state === 'up' && isPreferred(kind, used.kind) && hasFailed(selection, kind);
  return regular(isReturning && !udp.isRuledOut ? RETURNING_MS : UNUSED_MS);
}

/** How long a failed path may go unnoticed on a host with this many peer subnets, with a margin for a busy host. */
export function deadPathMs(subnets: number): number {
  return 10 * SECOND + (subnets > ALL_BUSY_SUBNETS_MAX ? IDLE_USED_MS : 0);
}

/** The interval between two probes of full length on one path; each goes out together with a short one. */
export function fullLengthIntervalMs(used: boolean, busy: boolean): number {
  if (!busy) return FULL_LENGTH_IDLE_MS;
  return used ? FULL_LENGTH_USED_MS : FULL_LENGTH_UNUSED_MS;
}

/** The least time between two rounds of `probes` agent probes each, on a path that is not suspect. */
export function udpRoundIntervalMs(probes: number, busy: boolean, busyPeers: number): number {
  if (!busy) return UDP_ROUND_IDLE_MS;
  return Math.max(UDP_ROUND_MS, (probes * busyPeers * SECOND) / UDP_PROBES_PER_SECOND);
}

/** Whether the path has just stopped responding, and is not known to be dead yet. */
function isSuspect({ state, failingSinceMs }: Evidence): boolean {
  return failingSinceMs !== null && state !== 'dead';
}

/** Whether the path in use is dead and the other path has replied since, so one more lost probe causes a switch. */
function isAboutToBeLeft({ state, failingSinceMs }: Evidence, other: Evidence): boolean {
  if (state !== 'dead' || failingSinceMs === null || other.state !== 'up') return false;
  return other.answeredSince(failingSinceMs) !== null;
}

/** Whether the path in use has lost two or more probes in a row, and the spare path (`own`) has not replied since. */
function isReplacementWanted(own: Evidence, inUse: Evidence, nowMs: number): boolean {
  const { failingSinceMs, lossesInRow } = inUse;
  if (failingSinceMs === null || lossesInRow < 2) return false;
  if (own.state === 'dead' && nowMs - failingSinceMs >= SUSPECT_FOR_MS) return false;
  return own.answeredSince(failingSinceMs) === null;
}

function isLongDead({ failingSinceMs }: Evidence, nowMs: number): boolean {
  return failingSinceMs !== null && nowMs - failingSinceMs >= LONG_DEAD_AFTER_MS;
}

function deadIntervalMs(evidence: Evidence, nowMs: number): number {
  return isLongDead(evidence, nowMs) ? LONG_DEAD_MS : DEAD_MS;
}

function urgent(everyMs: number): ProbeInterval {
  return { everyMs, urgent: true };
}

function regular(everyMs: number): ProbeInterval {
  return { everyMs, urgent: false };
}

/**
 * The urgent probes that each peer gets outside `ProbeBudget`: enough to verify its paths or to find them dead, once a
 * minute. A whole rack can then start or fail at once, and lossy peers cannot use up what the other peers need.
 */
export const PEER_ALLOWANCE = { burst: 30, intervalMs: 2 * SECOND } as const;

/** The rate limit for all other probes of a host, on average over time. */
const PROBES_PER_SECOND = 20;
/** The part of `PROBES_PER_SECOND` that is for regular probes. The rest fills a reserve for urgent probes. */
export const REGULAR_PER_SECOND = 15;
const REGULAR_BURST = 10;
/**
 * Other probes may take a token of regular probes only while this many are left, because regular probes
 * are needed to detect the next path that fails.
 */
const REGULAR_KEPT = 6;
/** The most tokens in the reserve for urgent probes: enough for a handful of paths that stop responding at once. */
const RESERVE = 50;

/**
 * A probe's priority under the rate limit. An `extra` probe goes along with a regular one, and must not delay the others.
 * A `patient` probe, such as one of an MTU search, can wait indefinitely.
 */
export type ProbeNeed = 'urgent' | 'regular' | 'extra' | 'patient';

/** How many tokens the reserve must hold before a probe may take one. Patient probes need a nearly full reserve. */
const RESERVE_NEEDED: Readonly<Record<ProbeNeed, number>> = {
  urgent: 1,
  extra: RESERVE - 16,
  patient: RESERVE - 4,
  regular: Number.POSITIVE_INFINITY,
};

/**
 * Limits the probes of a host to `PROBES_PER_SECOND` over time. Regular probes have their own token bucket, and its
 * overflow helps to fill a second one, the reserve for urgent probes. So neither kind can starve the other.
 */
export class ProbeBudget {
  #regular = REGULAR_BURST;
  #reserve = RESERVE;
  #filledAtMs: number;

  constructor(nowMs: number) {
    this.#filledAtMs = nowMs;
  }

  /** Whether a probe may be sent now. If so, it counts as sent. */
  take(need: ProbeNeed, nowMs: number): boolean {
    this.#fill(nowMs);
    if (this.#reserve >= RESERVE_NEEDED[need]) this.#reserve--;
    else if (this.#regular >= (need === 'regular' ? 1 : REGULAR_KEPT)) this.#regular--;
    else return false;
    return true;
  }

  #fill(nowMs: number): void {
    const seconds = Math.max(0, nowMs - this.#filledAtMs) / 1000;
    this.#filledAtMs = nowMs;
    const regular = this.#regular + seconds * REGULAR_PER_SECOND;
    this.#regular = Math.min(REGULAR_BURST, regular);
    const left = regular - this.#regular;
    const reserve = this.#reserve + seconds * (PROBES_PER_SECOND - REGULAR_PER_SECOND) + left;
    this.#reserve = Math.min(RESERVE, reserve);
  }
}

/** A peer counts as busy for this long after its last packet, so that a pause in its traffic changes nothing. */
const BUSY_FOR_MS = 10 * SECOND;

interface Counter {
  readonly packets: bigint;
  /** When the counter was last seen to have grown; null if it never was. */
  readonly atMs: number | null;
}

/** Works out from packet counters which peers are busy, which means that they carried packets recently. */
export class Activity {
  #counters: ReadonlyMap<Cidr, Counter> = new Map();
  #countedAtMs: number | null = null;

  /**
   * Returns the busy peers. `counts` is null if the counters could not be read this time. Returns null
   * if they could not be read for so long that nothing is known; then all peers are to be treated alike.
   */
  update(counts: ReadonlyMap<Cidr, bigint> | null, nowMs: number): ReadonlySet<Cidr> | null {
    if (counts !== null) this.#count(counts, nowMs);
    if (this.#countedAtMs === null || nowMs - this.#countedAtMs > BUSY_FOR_MS) return null;
    return new Set(
      [...this.#counters].flatMap(([subnet, { atMs }]) =>
        atMs !== null && nowMs - atMs <= BUSY_FOR_MS ? [subnet] : [],
      ),
    );
  }

  #count(counts: ReadonlyMap<Cidr, bigint>, nowMs: number): void {
    this.#countedAtMs = nowMs;
    this.#counters = new Map(
      [...counts].map(([subnet, packets]) => {
        const before = this.#counters.get(subnet);
        // A counter that is lower than before was reset, and has counted from zero since.
        const base = before === undefined || packets < before.packets ? 0n : before.packets;
        return [subnet, { packets, atMs: packets > base ? nowMs : (before?.atMs ?? null) }];
      }),
    );
  }
}

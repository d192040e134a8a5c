/** When the endpoints of a peer are probed, and how soon traffic may move again. Pure. */
import type { Rate } from '../../../raft/token-bucket.ts';
import { backoffMs } from '../../lib/async/backoff.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

/** The rate limit for all endpoint probes of a host. The burst serves a dozen peers that lose their relay together. */
export const PROBE_RATE: Rate = { burst: 100, intervalMs: 50 };
/** How long replies are gathered after the first one, so that the best is chosen and not the fastest. */
export const GATHER_MS = 150;
/** The longest wait for a reply. */
export const REPLY_MS_MAX = 2 * SECOND;

/**
 * The shortest (`min`) and longest (`poll`) pause between two reads of the WireGuard peers from the kernel. Both grow
 * with the number of peers, as the cost of a read does.
 */
export function stepPausesMs(peers: number): { readonly min: number; readonly poll: number } {
  return { min: Math.max(50, peers), poll: Math.max(2 * SECOND, 10 * peers) };
}

const QUICK_PASSES = 3;
const FIRST_PAUSE_MS = 500;
/** The longest pauses, for a peer that carries packets and for one that does not. */
const PAUSE_MS_MAX = { busy: 10 * SECOND, idle: 5 * MINUTE } as const;

/** The pause after a peer's `rounds`-th round of probes since its endpoint or its health last changed. */
export function roundPauseMs(rounds: number, isBusy: boolean): number {
  return backoffMs(rounds, FIRST_PAUSE_MS, PAUSE_MS_MAX[isBusy ? 'busy' : 'idle']);
}

/** The pause after the `probes`-th probe to a local address that has never replied, and may be a foreign machine's. */
export function unverifiedPauseMs(probes: number): number {
  return backoffMs(probes, FIRST_PAUSE_MS, PAUSE_MS_MAX.idle);
}

/**
 * The pause after the `passes`-th unsuccessful pass of a blind search, which tries a peer's endpoints in turn without
 * probes.
 */
export function passPauseMs(passes: number, isBusy: boolean): number {
  if (passes < QUICK_PASSES) return trialMs(passes);
  return backoffMs(passes - QUICK_PASSES + 1, trialMs(passes), isBusy ? 30 * SECOND : PAUSE_MS_MAX.idle);
}

/**
 * How long an endpoint is tried without probes. The first passes are quick, because they can use the session
 * that WireGuard has. Later passes wait for a handshake, which WireGuard repeats every five seconds.
 */
export function trialMs(passes: number): number {
  return passes < QUICK_PASSES ? 2 * SECOND : 6 * SECOND;
}

/** Backs off between moves away from a working endpoint, so that a flapping endpoint does not keep moving traffic. */
export class HoldDown {
  #moves = 0;
  #movedAtMs = Number.NEGATIVE_INFINITY;

  /** Whether traffic may move now. If so, that counts as a move. */
  tryMove(nowMs: number): boolean {
    const sinceMs = nowMs - this.#movedAtMs;
    if (sinceMs < backoffMs(this.#moves, SECOND, MINUTE)) return false;
    this.#moves = sinceMs > 2 * MINUTE ? 1 : this.#moves + 1;
    this.#movedAtMs = nowMs;
    return true;
  }
}

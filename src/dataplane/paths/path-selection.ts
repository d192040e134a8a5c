/**
 * Selects which of the two paths the packets for a peer take. Pure: the setup of both paths, what probes have shown of them, the
 * time and the selection so far come in.
 *
 * - Direct while it is proven, the tunnel otherwise.
 * - A dead path is left as soon as the other one has answered a probe that was sent after the silence began.
 * - Going back to a direct path that failed takes ten seconds of answers, and happens at most once a minute.
 * - If neither path answers, nothing changes: a packet filter may drop the probes and let packets through.
 */
import type { PathState } from '../../api/status.ts';
import type { Evidence } from './evidence.ts';
import { OTHER_KIND, type PathKind, type PathSetup } from './path-setup.ts';

/** How long a direct path that failed has to answer before it is used again. */
const RETURN_PROOF_MS = 10_000;
/** The least time between two switches back from the tunnel to the direct path. */
const RETURN_PAUSE_MS = 60_000;
/**
 * How many answers a failed direct path needs before it is used again, so that two, ten seconds apart, are not enough.
 */
const RETURN_ANSWERS = 4;

/** Whether probes show that the path in use carries packets. */
export function isProven(state: PathState): boolean {
  return state !== 'down' && state !== 'unproven';
}

/** The path that is selected for a peer, with the history that the next selection depends on. */
export interface PathSelection {
  /** The path that the route in the kernel takes; null if none is possible. */
  readonly kind: PathKind | null;
  readonly state: PathKind | 'down' | 'unproven';
  /** For users: why a wanted direct path is not used, or why the state is `down` or `unproven`. Null otherwise. */
  readonly reason: string | null;
  /** True if the direct path has been in use before. Switching back to it is then rate-limited. */
  readonly directBefore: boolean;
  /** True if the direct path was left because probes failed. Switching back then takes ten seconds of answers. */
  readonly failedBefore: boolean;
  readonly returnedAtMs: number | null;
}

/** One path: how packets would take it, and what probes have shown. */
export interface KnownPath {
  readonly setup: PathSetup;
  readonly evidence: Evidence;
}
export type KnownPaths = Readonly<Record<PathKind, KnownPath>>;

/**
 * The selection for a peer that this process has not seen before. `inherited` is the path that its route already takes;
 * it is kept until probes show that it is wrong. The time of that earlier selection is unknown, so the pause before a
 * switch back to the direct path starts now.
 */
export function initialSelection(inherited: PathKind | null, nowMs: number): PathSelection {
  return {
    kind: inherited,
    state: 'unproven',
    reason: null,
    directBefore: inherited !== null,
    failedBefore: inherited === 'tunnel',
    returnedAtMs: inherited === null ? null : nowMs,
  };
}

export function selectPath(before: PathSelection, paths: KnownPaths, nowMs: number): PathSelection {
  const kind = nextKind(before, paths, nowMs);
  const entersDirect = kind === 'direct' && before.kind !== 'direct';
  const isOrWasDirect = kind === 'direct' || before.kind === 'direct';
  const directBefore = before.directBefore || (isOrWasDirect && hasAnswered(paths.direct));
  const leavesDirect = kind === 'tunnel' && before.kind === 'direct';
  const { setup } = paths.direct;
  // The pause between returns is for paths that flap. A direct path that the user has switched off need not wait for it.
  const returnedBeforeMs = setup.possible || setup.wanted ? before.returnedAtMs : null;
  return {
    kind,
    ...stateOf(kind, paths),
    directBefore,
    failedBefore: leavesDirect ? setup.possible && directBefore : before.failedBefore,
    returnedAtMs: entersDirect && before.directBefore ? nowMs : returnedBeforeMs,
  };
}

function nextKind(before: PathSelection, { direct, tunnel }: KnownPaths, nowMs: number): PathKind | null {
  if (!direct.setup.possible) return tunnel.setup.possible ? 'tunnel' : null;
  if (!tunnel.setup.possible) return 'direct';
  if (before.kind === 'direct') return mustLeave(direct.evidence, tunnel.evidence) ? 'tunnel' : 'direct';
  if (before.kind === 'tunnel' && mustLeave(tunnel.evidence, direct.evidence)) return 'direct';
  return mayGoDirect(before, direct.evidence, tunnel.evidence, nowMs) ? 'direct' : 'tunnel';
}

/**
 * Whether the path in use is dead and the other path works. The other path must have answered a probe that was sent
 * after the path in use fell silent, and a later probe on the path in use must have been lost too. This avoids a switch
 * when the peer itself stops or comes back, which affects both paths at about the same time.
 */
function mustLeave(used: Evidence, other: Evidence): boolean {
  const { state, silentSinceMs, lastLossSentMs } = used;
  if (state !== 'dead' || silentSinceMs === null || lastLossSentMs === null) return false;
  const answered = other.state === 'proven' ? other.answeredSince(silentSinceMs) : null;
  return answered !== null && lastLossSentMs >= answered;
}

function mayGoDirect(before: PathSelection, direct: Evidence, tunnel: Evidence, nowMs: number): boolean {
  if (!direct.everAnswered)
    // If neither path ever answered, a packet filter may drop the probes: then the route lookup decides.
    return !before.failedBefore && direct.state === 'dead' && !tunnel.everAnswered && tunnel.state === 'dead';
  if (direct.state !== 'proven' || direct.lossesInRow > 0) return false;
  if (!before.directBefore) return true;
  if (before.returnedAtMs !== null && nowMs - before.returnedAtMs < RETURN_PAUSE_MS) return false;
  if (!before.failedBefore) return true;
  return direct.provenForMs(nowMs) >= RETURN_PROOF_MS && direct.answersSinceProven >= RETURN_ANSWERS;
}

function stateOf(kind: PathKind | null, paths: KnownPaths): Pick<PathSelection, 'state' | 'reason'> {
  if (kind === null) return { state: 'down', reason: whyImpossible(paths) };
  const used = paths[kind];
  const other = paths[OTHER_KIND[kind]];
  if (used.evidence.state === 'proven')
    return { state: kind, reason: kind === 'direct' ? null : whyNotDirect(paths.direct) };
  if (!hasAnswered(used) && !hasAnswered(other))
    return { state: 'unproven', reason: whyUnproven(used, paths.direct) };
  if (used.evidence.state === 'unknown') return { state: 'unproven', reason: NO_ANSWER_YET };
  // A dead path in use is reported as working until the other path has answered or is dead too: until then nothing
  // better is known.
  if (other.setup.possible && other.evidence.state !== 'dead')
    return {
      state: kind,
      reason: `the ${kind === 'direct' ? 'direct path' : 'tunnel'} has just stopped answering`,
    };
  return { state: 'down', reason: `no path answers probes any more${andNotDirect(paths.direct) ?? ''}` };
}

const NO_ANSWER_YET = 'no probe was answered yet';

function hasAnswered({ setup, evidence }: KnownPath): boolean {
  return setup.possible && evidence.everAnswered;
}

function whyUnproven({ evidence }: KnownPath, direct: KnownPath): string {
  if (evidence.state !== 'dead') return NO_ANSWER_YET;
  return `no probe was ever answered${andNotDirect(direct) ?? '; a packet filter may drop them'}`;
}

/**
 * A clause ", and ..." that says why the configured direct path is impossible, which may explain unanswered probes.
 * Null if the direct path is possible, or not configured.
 */
function andNotDirect({ setup }: KnownPath): string | null {
  return !setup.possible && setup.wanted ? `, and ${setup.reason}` : null;
}

/** The reason why the direct path is not used; null if the configuration does not ask for a direct path. */
function whyNotDirect({ setup, evidence }: KnownPath): string | null {
  if (!setup.possible) return setup.wanted ? setup.reason : null;
  switch (evidence.state) {
    case 'unknown':
      return 'the direct path has not answered yet';
    case 'dead':
      return evidence.everAnswered
        ? 'the direct path stopped answering'
        : 'the direct path has never answered: something between the hosts drops packets of containers';
    case 'proven':
      return 'the direct path answers again and is used after ten seconds of answers';
  }
}

function whyImpossible({ direct, tunnel }: KnownPaths): string {
  const setups = [direct, tunnel].flatMap(({ setup }) => (setup.possible ? [] : [setup]));
  const told = setups.filter((setup) => setup.wanted || setup === tunnel.setup);
  return [...new Set(told.map(({ reason }) => reason))].join(', and ');
}

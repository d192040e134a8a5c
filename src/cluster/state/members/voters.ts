/**
 * Decides which hosts are to vote, from the member records and the rules of raft/runtime/autopilot.ts. Pure.
 *
 * A host votes if `--peers` named it, it joined with `--voter`, or it was promoted. If `--peers` named nobody, the
 * first three hosts vote. A host that joined with `--learner` or was demoted never votes; any other learner may take
 * the place of a voter that is lost. None of this applies to a host that the voters cannot connect to,
 * whose state differs from theirs, or whose version is too old.
 */

import {
  type AutopilotLimits,
  type Configuration,
  type Membership,
  nextMembership,
  type PeerHealthReport,
  type ReplicaId,
} from '../../../../raft/index.ts';
import { openPort } from '../../../api/problems/closed-ports.ts';
import { OLDEST_SUPPORTED } from '../../../api/versions.ts';
import { EXIT, shortList, type UserError, userError } from '../../../lib/errors.ts';
import type { Ip } from '../../../lib/net/ip.ts';
import type { ClusterState } from '../state.ts';
import type { Member } from './member.ts';

/**
 * The bounds on the number of voters. If `--peers` named no host, learners are promoted until there are `votersMin`.
 */
const VOTER_LIMITS: AutopilotLimits = { votersMin: 3, votersMax: 7 };

interface VotersInput {
  readonly members: Iterable<Member>;
  /** Addresses named by `--peers`. */
  readonly peers: readonly Ip[];
  readonly current: Configuration;
  readonly health: PeerHealthReport;
  /** Learners that must not be promoted. */
  readonly blocked: ReadonlySet<ReplicaId>;
}

/** The learners that have caught up, and are either meant to vote or needed because the cluster is short of voters. */
export function candidatesOf({
  members,
  peers,
  current,
  health,
}: Omit<VotersInput, 'blocked'>): readonly Member[] {
  const all = [...members];
  const { votersMin } = VOTER_LIMITS;
  const staying = all.filter(
    ({ replicaId, wantsVoter }) =>
      current.voters.includes(replicaId) && wantsVoter !== false && !health.dead.has(replicaId),
  ).length;
  const isFilling = peers.length === 0 && staying < votersMin && all.length >= votersMin;
  const isShort = isFilling || staying < current.voters.length || staying % 2 === 0;
  return all.filter(({ replicaId, wantsVoter }) => health.caughtUp.has(replicaId) && (wantsVoter ?? isShort));
}

/** The next Raft configuration. Null if the current one is right, or a change is still under way. */
export function desiredConfiguration({
  members,
  peers,
  current,
  health,
  blocked,
}: VotersInput): Membership | null {
  const byAge = [...members].sort((a, b) => a.replicaId - b.replicaId);
  const voting = new Set(current.voters);
  const voters = byAge.filter((one) => voting.has(one.replicaId));
  const learners = byAge.filter((one) => !voting.has(one.replicaId) && !blocked.has(one.replicaId));
  const asked = idsOf(learners.filter((one) => one.wantsVoter === true));
  const unasked = idsOf(learners.filter((one) => one.wantsVoter === null));
  const demoted = idsOf(voters.filter((one) => one.wantsVoter === false));
  // Only an automatic promotion waits until the learner has been healthy for a while, a wait that every new leader
  // restarts. A learner that a user has promoted, or that replaces a demoted or removed voter, only has to have caught
  // up.
  const isVacancy = demoted.length > 0 || voters.length % 2 === 0;
  const requested = isVacancy ? [...asked, ...unasked] : asked;
  const ready = new Set([...health.stable, ...requested.filter((id) => health.caughtUp.has(id))]);
  const spares = unasked.toSorted((a, b) => Number(health.stable.has(b)) - Number(health.stable.has(a)));
  const room = peers.length > 0 ? 0 : VOTER_LIMITS.votersMin - voters.length;
  const filling = [...asked, ...spares].filter((id) => ready.has(id)).slice(0, Math.max(0, room));
  return nextMembership({
    configuration: current,
    members: idsOf(byAge),
    wanted: [...asked, ...filling],
    spares,
    unwanted: new Set(demoted),
    ready,
    dead: health.dead,
    limits: VOTER_LIMITS,
  });
}

function idsOf(members: readonly Member[]): readonly ReplicaId[] {
  return members.map((one) => one.replicaId);
}

export type RoleProspect =
  /** The role changes as soon as the hosts that are involved have caught up with the log. */
  | { readonly kind: 'soon' }
  /** The change waits for another host. `text` is a sentence that says what is missing. */
  | { readonly kind: 'waits'; readonly text: string }
  | { readonly kind: 'refused'; readonly refusal: UserError };

interface RoleChange {
  readonly state: ClusterState;
  readonly voters: readonly ReplicaId[];
  readonly target: Member;
  readonly wantsVoter: boolean;
  /**
   * For each learner that accepts no connections, the names of the hosts that have failed to connect to it.
   */
  readonly blocked: ReadonlyMap<ReplicaId, readonly string[]>;
  /** The learners whose cluster state differs from this host's. */
  readonly diverged: readonly ReplicaId[];
  /** The learners whose version is too old to run beside this one. */
  readonly tooOld: readonly ReplicaId[];
}

/** Predicts what `member promote` or `member demote` leads to, so that the user is told at once. */
export function roleProspect(change: RoleChange): RoleProspect {
  const { state, voters, target, wantsVoter, blocked, diverged, tooOld } = change;
  if (wantsVoter && tooOld.includes(target.replicaId))
    return { kind: 'refused', refusal: versionTooOld(target) };
  if (wantsVoter && diverged.includes(target.replicaId))
    return { kind: 'refused', refusal: stateDiffers(target) };
  if (wouldHappen(change)) return { kind: 'soon' };

  const count = [...state.members.values()].filter((one) => voters.includes(one.replicaId)).length;
  if (wantsVoter) {
    if (count >= VOTER_LIMITS.votersMax) return { kind: 'refused', refusal: tooMany(count) };
    const from = blocked.get(target.replicaId);
    if (from !== undefined)
      return waits(
        `Host ${target.name} remains a learner until ${from.join(', ')} can connect to it. ` +
          `${openPort(`TCP and UDP port ${target.port} of ${target.address}`, from)}, or forward it if the host is behind NAT.`,
      );
    return waits(
      `The number of voters must stay odd: ${target.name} becomes a voter when a second learner is promoted.` +
        blockedText(change),
    );
  }
  return count - PAIR < VOTER_LIMITS.votersMin
    ? { kind: 'refused', refusal: tooFew(change, count) }
    : waits(
        `The number of voters must stay odd: ${target.name} remains a voter until a ` +
          'second voter is demoted or another host joins as a voter.',
      );
}

/** The step by which the number of voters changes, so that it stays odd. */
const PAIR = 2;

/**
 * True if the member would get the role, assuming that all present hosts are healthy. Simulates the leader's
 * configuration changes until none is left.
 */
function wouldHappen({ state, voters, target, wantsVoter, blocked, diverged, tooOld }: RoleChange): boolean {
  const members = [...state.members.values()].map((one) =>
    one.nodeId === target.nodeId ? { ...one, wantsVoter } : one,
  );
  const all = members.map((one) => one.replicaId);
  const healthy = new Set(all);
  const health = { caughtUp: healthy, stable: healthy, dead: new Set<ReplicaId>() };
  let current: Membership = { voters, learners: all.filter((id) => !voters.includes(id)) };
  for (;;) {
    const next = desiredConfiguration({
      members,
      peers: state.peers,
      current: { ...current, outgoing: [] },
      health,
      blocked: new Set([...blocked.keys(), ...diverged, ...tooOld]),
    });
    if (next === null) return current.voters.includes(target.replicaId) === wantsVoter;
    current = next;
  }
}

/** Further sentences that name the learners which cannot be promoted; empty if there are none. */
function blockedText({ state, blocked, diverged, tooOld }: RoleChange): string {
  const namesOf = (ids: readonly ReplicaId[]): readonly string[] =>
    [...state.members.values()].filter((one) => ids.includes(one.replicaId)).map(({ name }) => name);
  const closed = namesOf([...blocked.keys()]);
  const differing = namesOf(diverged);
  return (
    (closed.length === 0 ? '' : ` The voters cannot connect to ${shortList(closed)}.`) +
    (differing.length === 0 ? '' : ` The cluster state differs on ${shortList(differing)}.`) +
    (tooOld.length === 0 ? '' : ` The version is too old on ${shortList(namesOf(tooOld))}.`)
  );
}

function waits(text: string): RoleProspect {
  return { kind: 'waits', text };
}

/**
 * The error for a change of role that has timed out. `undecided` are the learners whose state could not be
 * compared with this host's. Their promotion is not refused at once, because a learner that is still catching
 * up cannot be compared either.
 */
export function roleNotReached(
  { name, replicaId }: Member,
  wantsVoter: boolean,
  undecided: readonly ReplicaId[],
): UserError {
  if (wantsVoter && undecided.includes(replicaId))
    return userError(
      'role-not-reached',
      EXIT.timeout,
      `Host ${name} is not a voter yet: it is connected, but its cluster state could not be compared with this host's.`,
      `Follow "tsflannel status" on ${name}. The leader promotes it only after a comparison shows the same state, and keeps trying.`,
    );

  return userError(
    'role-not-reached',
    EXIT.timeout,
    wantsVoter ? `Host ${name} is not a voter yet.` : `Host ${name} is still a voter.`,
    'The change continues as soon as the hosts involved have caught up with the leader. Check them with "tsflannel member ls".',
  );
}

/**
 * The error for promoting a learner whose state differs. It does not advise `rejoin`: the learner may be the
 * only host that has changes which the voters have lost.
 */
function stateDiffers({ name }: Member): UserError {
  return userError(
    'learner-diverged',
    EXIT.failed,
    `Host ${name} cannot become a voter, because its cluster state differs from this host's.`,
    `Follow "tsflannel status" on ${name}, and promote it once it has rejoined.`,
  );
}

function versionTooOld({ name }: Member): UserError {
  return userError(
    'version-too-old',
    EXIT.refused,
    `Host ${name} cannot become a voter, because its version of tsflannel is older than ${OLDEST_SUPPORTED}.`,
    `Upgrade tsflannel on ${name}, then run the command again.`,
  );
}

function tooMany(count: number): UserError {
  return userError(
    'too-many-voters',
    EXIT.failed,
    `Voter limit reached (${count} voters).`,
    'Demote one first with "tsflannel member demote".',
  );
}

function tooFew(change: RoleChange, count: number): UserError {
  const { name } = change.target;
  const text =
    count === 1
      ? `Host ${name} is the only voter.`
      : `Without ${name} the cluster would have ` +
        `${count === 2 ? 'one voter' : `${count - 1} voters`}, and no host can ` +
        'replace it.';
  const more = count === 1 ? 'Join or promote two other hosts first' : 'Join or promote another host first';
  return userError(
    'too-few-voters',
    EXIT.failed,
    text + blockedText(change),
    `${more} ("tsflannel token create --role voter", "tsflannel member promote").`,
  );
}

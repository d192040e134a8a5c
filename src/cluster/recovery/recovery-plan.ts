/**
 * Decides the recovery plan for a host that was restored, copied or damaged, has missed a recovery or many CA
 * replacements, or has another history. The exit message, `status`, `doctor`, the web UI and `rejoin` all
 * print this result, in the words of src/api/problems/recovery-steps.ts. Hosts that know the same facts name the
 * same command and the same host for it. Pure.
 */
import type { Endpoint } from '../../../raft/index.ts';
import type { Step, Survivor } from '../../api/problems/recovery-steps.ts';
import type { NodeRef } from '../../api/status.ts';
import type { SenderStatus } from '../rpc/replica-status-protocol.ts';
import type { Role } from '../state/members/member.ts';
import { compareEpochs, type Epoch } from './epoch-order.ts';

export type Situation = { readonly kind: 'copy' } | OutdatedCa | Outside | Diverged;

/** A running host has missed too many CA replacements, and no voter in its log vouches for the leader. */
interface OutdatedCa {
  readonly kind: 'outdated-ca';
  readonly host: string;
  /**
   * The voter from which to get a token. Null on the outdated host itself, which must not name a host that it
   * cannot verify.
   */
  readonly voter: string | null;
}

/** The situation of a host that cannot take part in its cluster as it is. */
export interface Outside {
  readonly kind: 'outside';
  readonly host: NodeRef & { readonly epoch: Epoch };
  /**
   * The asking host, as the last resort for a recovery. Null if its agent runs, or its database is damaged.
   */
  readonly self: Survivor | null;
  /** The voters, as far as this host knows. */
  readonly voters: readonly NodeRef[];
  /** The hosts that have detected a rollback: they have seen a later state than the rolled-back host has. */
  readonly detectors: readonly AwaitedHost[];
  /** The ids of the hosts that are known to be rolled back or damaged. */
  readonly rolledBackOrDamaged: readonly string[];
  /** The ids of the hosts that were queried. Set if the asking host may not know all members' addresses. */
  readonly asked?: readonly string[];
  /** One report from each running agent that the asking host reaches, including its own agent. */
  readonly reports: readonly Report[];
}

interface AwaitedHost extends NodeRef {
  /** Set if the host is behind NAT, and so does not respond even if it runs. */
  readonly behindNat?: true | undefined;
}

export interface Report extends NodeRef {
  readonly epoch: Epoch;
  /** True if the responder has a leader, or sessions with most voters. */
  readonly hasQuorum: boolean;
  /** What the responder says about the asking host. */
  readonly sender: SenderStatus;
  readonly role: Role;
  /** The responder's last log entry; zeros if its version does not send that. */
  readonly lastTerm: number;
  readonly lastIndex: number;
  /**
   * The voters that the responder knows. Empty if it has withheld its status, and from a learner, whose statements
   * about others do not count.
   */
  readonly voters: readonly NodeRef[];
  readonly rolledBackOrDamaged: readonly string[];
  /**
   * Set if the responder claims to have a leader, but its CA is too far ahead for this host to verify that.
   */
  readonly hasUnverifiableLeader?: boolean;
  /** The endpoint at which the host has responded; left out of this host's own report. */
  readonly endpoint?: Endpoint;
  /**
   * The responder's evidence against other hosts' states. A learner's evidence counts too, because it affects only
   * the warning about lost changes, never the advised step.
   */
  readonly objections?: Objections;
}

/** A host's evidence that the states of others are wrong. */
interface Objections {
  /** The ids of the voters that the host considers rolled back or damaged. */
  readonly rolledBackOrDamaged: readonly string[];
  /**
   * True if a leader has contradicted the responder's committed entries, or if the responder is a leader without a
   * record of the asking host.
   */
  readonly hasDiverged: boolean;
}

/** The host whose state a step keeps, and the responding hosts that may lose changes by it. */
export interface DataAtRisk {
  readonly kept: Report;
  readonly others: readonly Report[];
}

/** Two hosts have committed different changes. */
export interface Diverged {
  readonly kind: 'diverged';
  readonly sides: readonly [Side, Side];
}

export interface Side {
  readonly name: string;
  readonly isLearner: boolean;
  readonly isOnlyVoter: boolean;
  /** Whether the voters act on this host's statements; false for a learner that trust/rules.ts does not trust. */
  readonly isTrusted: boolean;
  /** True if this host's history has a leader without the other host. */
  readonly leads: boolean;
  readonly listsOther: boolean;
  /** This host's address, for the command line; null if unknown. */
  readonly address: string | null;
  /** True if this host has a member, lease, network or setting that the other host lacks. */
  readonly hasOwnChanges: boolean;
  /** The tokens that are revoked on this host, and valid on the other host. */
  readonly revoked: readonly string[];
}

export function recoveryPlan(situation: Situation): Step {
  switch (situation.kind) {
    case 'copy':
      return { kind: 'start-over' };
    case 'outdated-ca':
      return joinWithNewCa(situation.host, situation.voter);
    case 'outside':
      return fromOutside(situation);
    case 'diverged':
      return afterDivergence(situation.sides);
  }
}

/** The hosts whose changes a step would discard; null if it discards nothing that a responding host has. */
export function dataAtRiskOf(step: Step, reports: readonly Report[]): DataAtRisk | null {
  const isRejoin = step.kind === 'rejoin';
  const survivor = survivorIn(step);
  const kept = reports
    .toSorted(bestFirst)
    .find(({ name, hasQuorum }) => (isRejoin ? hasQuorum && name !== step.host : name === survivor?.host));
  if (kept === undefined) return null;

  // A recovery replaces the states of all other hosts; a rejoin replaces only the state of the rejoining host.
  const others = hostsWithMore(kept, reports).filter(({ name }) => !isRejoin || name === step.host);
  return others.length === 0 ? null : { kept, others };
}

/**
 * The learners that would lose their changes by a recovery on `own`, but have sent no report, so that `dataAtRiskOf`
 * misses them. `claimants` are the learners that have contradicted `own` over a session, which even a learner behind NAT
 * can do.
 */
export function unsurveyedAtRisk(
  step: Step,
  own: NodeRef,
  claimants: readonly NodeRef[],
  reports: readonly Report[],
): readonly NodeRef[] {
  if (survivorIn(step)?.host !== own.name) return [];
  return claimants.filter(({ id }) => !reports.some((report) => report.id === id));
}

/** The host on which a step advises a recovery, now or if other hosts are lost. */
function survivorIn(step: Step): Survivor | null {
  if (step.kind === 'recover') return step;
  return 'ifLost' in step ? (step.ifLost ?? null) : null;
}

/**
 * The hosts that may have changes which `kept`, the host whose state survives, lacks. A host that merely lags
 * behind is left out: its settings differ too, but reapplying them would undo later changes. A host that has
 * diverged, or considers `kept` rolled back or damaged, counts even with a shorter log, because `kept` may have
 * written new entries since its rollback.
 */
export function hostsWithMore(
  kept: Pick<Report, 'id' | 'epoch' | 'lastTerm' | 'lastIndex'>,
  reports: readonly Report[],
): readonly Report[] {
  return reports.filter(({ id, epoch, lastTerm, lastIndex, objections }) => {
    if (id === kept.id || compareEpochs(epoch, kept.epoch) !== 0) return false;
    const isAhead = (lastTerm - kept.lastTerm || lastIndex - kept.lastIndex) > 0;
    return isAhead || objections?.hasDiverged || objections?.rolledBackOrDamaged.includes(kept.id);
  });
}

function fromOutside(situation: Outside): Step {
  const [newest] = situation.reports.map(({ epoch }) => epoch).sort((a, b) => compareEpochs(b, a));
  if (newest === undefined) return withoutQuorum(situation, []);

  const current = situation.reports.filter(({ epoch }) => compareEpochs(epoch, newest) === 0).sort(bestFirst);
  const lead = compareEpochs(newest, situation.host.epoch);
  // No command takes a host into an earlier epoch, so a quorum there does not help it.
  if (lead < 0) return withoutQuorum(situation, current);
  // The host's agent is connected from another machine, so this one is a clone.
  if (current.some(({ sender }) => sender === 'running')) return { kind: 'start-over' };

  return lead > 0 ? intoLaterEpoch(situation, current) : withinEpoch(situation, current);
}

/**
 * The step for a host that has missed a recovery of its cluster. `reports` are those of the newest epoch, the best
 * first.
 */
function intoLaterEpoch(situation: Outside, reports: readonly Report[]): Step {
  const member = reports.find(({ hasQuorum }) => hasQuorum);
  if (member === undefined) return beforeElection(situation, reports) ?? withoutQuorum(situation, reports);
  return { kind: 'join', host: situation.host.name, voter: voterNamedBy(member) };
}

/**
 * The step for a host whose cluster is still in the same epoch. `reports` are those of that epoch, the best
 * first.
 */
function withinEpoch(situation: Outside, reports: readonly Report[]): Step {
  const { name } = situation.host;
  const listing = reports.filter(({ sender }) => sender === 'member');

  // If all responders have a leader that this host cannot verify, the cluster probably works, and a recovery would split
  // it. This does not apply once a known voter has responded. A learner could fake such a response with forged CAs, so a
  // recovery remains the second choice.
  const best = listing[0] ?? reports[0];
  if (best !== undefined && reports.every(({ hasUnverifiableLeader }) => hasUnverifiableLeader))
    return { ...joinWithNewCa(name, null), ifLost: asSurvivor(best) };

  // A responder without a record of the host was rolled back to before its join, or the host was removed.
  if (listing.length === 0) {
    const isRemoved = reports.some(({ sender, hasQuorum }) => sender === 'removed' && hasQuorum);
    return isRemoved ? { kind: 'start-over' } : withoutQuorum(situation, reports);
  }

  if (listing.some(({ hasQuorum }) => hasQuorum)) return { kind: 'rejoin', host: name };
  return beforeElection(situation, listing) ?? withoutQuorum(situation, listing);
}

function joinWithNewCa(host: string, voter: string | null): Extract<Step, { kind: 'join-with-new-ca' }> {
  return { kind: 'join-with-new-ca', host, voter: voter ?? 'a voter' };
}

function asSurvivor({ name, role }: Report): Survivor {
  return { host: name, isLearner: role !== 'voter' };
}

/**
 * Advises waiting if most voters are among `candidates`, because they will elect a leader; otherwise null.
 */
function beforeElection(situation: Outside, candidates: readonly Report[]): Step | null {
  const [best] = candidates;
  const voters = votersOf(situation, best);
  const isStopped = (id: string): boolean => situation.self !== null && id === situation.host.id;
  const running = voters.filter(({ id }) => !isStopped(id) && candidates.some((report) => report.id === id));
  if (best === undefined || 2 * running.length <= voters.length) return null;
  return { kind: 'wait', host: best.name, until: 'quorum' };
}

/**
 * The step for a cluster without a quorum: start a missing host, or recover. A recovery discards what only
 * other hosts know. So it is advised only once every voter and detector has responded, or is known to be
 * rolled back or damaged. `candidates` has the best host for a recovery first.
 */
function withoutQuorum(situation: Outside, candidates: readonly Report[]): Step {
  const { host, reports, detectors, self } = situation;
  const [best] = candidates;
  const survivor = best === undefined ? self : asSurvivor(best);

  const accountedFor = new Set([
    host.id,
    ...situation.rolledBackOrDamaged,
    ...reports.map(({ id }) => id),
    ...reports.flatMap(({ role, rolledBackOrDamaged }) => (role === 'voter' ? rolledBackOrDamaged : [])),
  ]);
  const awaited: readonly AwaitedHost[] = [
    ...detectors.toSorted(byName),
    ...votersOf(situation, best).toSorted(byName),
  ];
  const missing = awaited.find(({ id }) => !accountedFor.has(id));
  if (missing !== undefined) {
    const mayRun = missing.behindNat === true || situation.asked?.includes(missing.id) === false;
    return { kind: mayRun ? 'ask' : 'start', host: missing.name, ifLost: survivor };
  }

  return survivor === null
    ? { kind: 'start', host: host.name, ifLost: null }
    : { kind: 'recover', ...survivor };
}

function votersOf({ voters }: Outside, best: Report | undefined): readonly NodeRef[] {
  return best === undefined || best.voters.length === 0 ? voters : best.voters;
}

function voterNamedBy({ role, name, voters }: Report): string {
  return role === 'voter' ? name : (voters[0]?.name ?? 'a voter');
}

/**
 * The order of preference among hosts for a recovery. A learner's copy is unverified, so it comes after that
 * of any voter.
 */
const ROLE_ORDER: Readonly<Record<Role, number>> = { voter: 0, learner: 1, 'bound-learner': 2 };

function bestFirst(a: Report, b: Report): number {
  return (
    ROLE_ORDER[a.role] - ROLE_ORDER[b.role] ||
    b.lastTerm - a.lastTerm ||
    b.lastIndex - a.lastIndex ||
    byName(a, b)
  );
}

function byName(a: { readonly name: string }, b: { readonly name: string }): number {
  return a.name < b.name ? -1 : Number(a.name > b.name);
}

function afterDivergence(sides: Diverged['sides']): Step {
  const [kept, discarded] = chooseHistory(sides);
  if (!kept.leads && !discarded.isTrusted) return { kind: 'wait', host: kept.name, until: 'quorum' };

  // A recovery invalidates all tokens, so only before a rejoin must the discarded side's revocations be repeated.
  if (!kept.leads || !kept.listsOther) return { kind: 'recover', host: kept.name, isLearner: kept.isLearner };

  const contact = discarded.listsOther || kept.address === null ? {} : { contact: kept.address };
  if (discarded.revoked.length > 0)
    return {
      kind: 'revoke',
      host: kept.isLearner ? 'a voter' : kept.name,
      tokens: discarded.revoked,
      next: discarded.name,
      ...contact,
    };

  return { kind: 'rejoin', host: discarded.name, ...contact };
}

/** The side whose state is kept, then the other. */
function chooseHistory([a, b]: Diverged['sides']): Diverged['sides'] {
  const order =
    Number(b.isTrusted) - Number(a.isTrusted) ||
    Number(b.leads) - Number(a.leads) ||
    Number(b.listsOther) - Number(a.listsOther) ||
    // Clusters grow from one voter, so if both sides have a leader, the side with a single voter has the older state.
    Number(a.isOnlyVoter) - Number(b.isOnlyVoter) ||
    Number(a.isLearner) - Number(b.isLearner) ||
    byName(a, b);
  const [first, second] = order <= 0 ? [a, b] : [b, a];

  if (!second.isTrusted || !second.hasOwnChanges) return [first, second];
  // A leader that lacks a follower's changes is the one that was rolled back.
  const wasRolledBack = first.leads && !second.leads;
  return wasRolledBack || !first.hasOwnChanges ? [second, first] : [first, second];
}

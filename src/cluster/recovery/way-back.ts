/**
 * Decides the way back for a host that was restored, copied or damaged, has missed a recovery, or has another history. The exit
 * message, `status`, `doctor`, the web UI and `rejoin` all print this result, in the words of src/api/problems/way-back.ts.
 * Hosts that know the same facts name the same command and the same host for it. Pure.
 */
import type { Endpoint } from '../../../raft/index.ts';
import type { Step, Survivor } from '../../api/problems/way-back.ts';
import type { NodeRef } from '../../api/status.ts';
import type { SenderStanding } from '../rpc/standing-protocol.ts';
import type { Role } from '../state/members/member.ts';
import { compareEpochs, type Epoch } from './epoch-order.ts';

export type Situation = { readonly kind: 'copy' } | OutdatedCa | Outside | Diverged;

/** A running host has missed too many CA replacements, and no voter in its log vouches for the leader. */
interface OutdatedCa {
  readonly kind: 'outdated-ca';
  readonly host: string;
  /** Null on that host itself. It must not name a host that it cannot verify as the source of a token. */
  readonly voter: string | null;
}

/** A host cannot take part in its cluster as it is. */
export interface Outside {
  readonly kind: 'outside';
  readonly host: NodeRef & { readonly epoch: Epoch };
  /** The stopped host that knows all this, as the last resort for a recovery; null if it runs, or its database is damaged. */
  readonly self: Survivor | null;
  /** The voters, as far as this host knows. */
  readonly voters: readonly NodeRef[];
  /** The hosts that have seen a later state than a rolled-back host has. */
  readonly witnesses: readonly AwaitedHost[];
  /** The ids of the hosts that are known to be rolled back or damaged. */
  readonly unfit: readonly string[];
  /** Of each running agent that this host reaches, its own included. */
  readonly reports: readonly Report[];
}

interface AwaitedHost extends NodeRef {
  /** Such a host does not respond even if it runs. */
  readonly behindNat?: true | undefined;
}

export interface Report extends NodeRef {
  readonly epoch: Epoch;
  /** True if it has a leader, or sessions with most voters. */
  readonly hasQuorum: boolean;
  /** What it says of the host that has asked. */
  readonly sender: SenderStanding;
  readonly role: Role;
  /** Its last log entry; zeros if it does not tell. */
  readonly lastTerm: number;
  readonly lastIndex: number;
  /** Empty if it does not tell. */
  readonly voters: readonly NodeRef[];
  readonly unfit: readonly string[];
  /** Set if it claims to have a leader, but its CA is too far ahead for this host to verify that. */
  readonly hasUnverifiableLeader?: boolean;
  /** Where it has responded; left out of this host's own report. */
  readonly endpoint?: Endpoint;
  /** Also from a learner, because they decide only which losses are named, and never the step. */
  readonly objections?: Objections;
}

/** What a host has against the states of others. */
interface Objections {
  /** The ids of the voters that it takes to be rolled back or damaged. */
  readonly unfit: readonly string[];
  /** True if a leader has contradicted its committed entries. */
  readonly hasDiverged: boolean;
}

/** The host whose state a step keeps, and the responding hosts that may lose changes by it. */
export interface Stakes {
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
  /** False for a learner that the voters do not obey. */
  readonly isTrusted: boolean;
  /** True if its history has a leader without the other host. */
  readonly leads: boolean;
  readonly listsOther: boolean;
  /** Its address, for the command line; null if unknown. */
  readonly address: string | null;
  /** False if it has no member, lease, network or setting that the other host lacks. */
  readonly hasOwnChanges: boolean;
  /** The tokens that are revoked there, and valid on the other host. */
  readonly revoked: readonly string[];
}

export function wayBack(situation: Situation): Step {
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

/** Null if the step discards nothing that a responding host has. */
export function stakesOf(step: Step, reports: readonly Report[]): Stakes | null {
  const isRejoin = step.kind === 'rejoin';
  const survivor = step.kind === 'recover' ? step : 'ifLost' in step ? step.ifLost : null;
  const kept = reports
    .toSorted(bestFirst)
    .find(({ name, hasQuorum }) => (isRejoin ? hasQuorum && name !== step.host : name === survivor?.host));
  if (kept === undefined) return null;

  // A recovery replaces the states of all other hosts, a rejoin only that of its own.
  const others = hostsWithMore(kept, reports).filter(({ name }) => !isRejoin || name === step.host);
  return others.length === 0 ? null : { kept, others };
}

/**
 * The hosts that may have changes which `kept` lacks. A host that merely lags behind is left out: its settings
 * differ too, but repeating them would undo later ones. A shorter log proves no lag if the host objects to
 * `kept`, which may have written new entries since its rollback.
 */
export function hostsWithMore(
  kept: Pick<Report, 'id' | 'epoch' | 'lastTerm' | 'lastIndex'>,
  reports: readonly Report[],
): readonly Report[] {
  return reports.filter(({ id, epoch, lastTerm, lastIndex, objections }) => {
    if (id === kept.id || compareEpochs(epoch, kept.epoch) !== 0) return false;
    const isAhead = (lastTerm - kept.lastTerm || lastIndex - kept.lastIndex) > 0;
    return isAhead || objections?.hasDiverged || objections?.unfit.includes(kept.id);
  });
}

function fromOutside(situation: Outside): Step {
  const { host } = situation;
  const [newest] = situation.reports.map(({ epoch }) => epoch).sort((a, b) => compareEpochs(b, a));
  if (newest === undefined) return withoutQuorum(situation, []);
  const current = situation.reports.filter(({ epoch }) => compareEpochs(epoch, newest) === 0).sort(bestFirst);
  const lead = compareEpochs(newest, host.epoch);
  // No command takes a host into an earlier epoch.
  if (lead < 0) return withoutQuorum(situation, current);
  if (current.some(({ sender }) => sender === 'running')) return { kind: 'start-over' };
  if (lead > 0) {
    const voter = current.find(({ hasQuorum }) => hasQuorum);
    if (voter === undefined) return beforeElection(situation, current) ?? withoutQuorum(situation, current);
    return { kind: 'join', host: host.name, voter: voterNamedBy(voter) };
  }
  // A recovery on one of these would split a working cluster. Any voter that this host knows overrules them.
  if (current.every(({ hasUnverifiableLeader }) => hasUnverifiableLeader))
    return joinWithNewCa(host.name, null);
  // A host that has no record of this one has gone back further, unless the cluster has removed this one.
  const listing = current.filter(({ sender }) => sender === 'member');
  if (listing.length === 0) {
    const isRemoved = current.some(({ sender, hasQuorum }) => sender === 'removed' && hasQuorum);
    return isRemoved ? { kind: 'start-over' } : withoutQuorum(situation, current);
  }
  if (listing.some(({ hasQuorum }) => hasQuorum)) return { kind: 'rejoin', host: host.name };
  return beforeElection(situation, listing) ?? withoutQuorum(situation, listing);
}

function joinWithNewCa(host: string, voter: string | null): Step {
  return { kind: 'join-with-new-ca', host, voter: voter ?? 'a voter' };
}

/** Null unless most voters are among `candidates`, so that they will elect a leader once they are connected. */
function beforeElection(situation: Outside, candidates: readonly Report[]): Step | null {
  const [best] = candidates;
  const voters = votersOf(situation, best);
  const isStopped = (id: string): boolean => situation.self !== null && id === situation.host.id;
  const running = voters.filter(({ id }) => !isStopped(id) && candidates.some((report) => report.id === id));
  if (best === undefined || 2 * running.length <= voters.length) return null;
  return { kind: 'wait', host: best.name, until: 'quorum' };
}

/** A recovery shuts out what any other host knows, so it waits for each voter and witness. `candidates` has the best first. */
function withoutQuorum(situation: Outside, candidates: readonly Report[]): Step {
  const { host, reports, witnesses, self } = situation;
  const [best] = candidates;
  const survivor = best === undefined ? self : { host: best.name, isLearner: best.role !== 'voter' };
  const heard = new Set([
    host.id,
    ...situation.unfit,
    ...reports.map(({ id }) => id),
    ...reports.flatMap(({ role, unfit }) => (role === 'voter' ? unfit : [])),
  ]);
  const awaited: readonly AwaitedHost[] = [
    ...witnesses.toSorted(byName),
    ...votersOf(situation, best).toSorted(byName),
  ];
  const silent = awaited.find(({ id }) => !heard.has(id));
  if (silent !== undefined)
    return { kind: silent.behindNat ? 'ask' : 'start', host: silent.name, ifLost: survivor };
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

/** A learner's copy is unverified, so it comes after that of any voter. */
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
  // A recovery also ends every token, so it loses no revocation.
  if (!kept.leads || !kept.listsOther) return { kind: 'recover', host: kept.name, isLearner: kept.isLearner };
  if (discarded.revoked.length > 0)
    return {
      kind: 'revoke',
      host: kept.isLearner ? 'a voter' : kept.name,
      tokens: discarded.revoked,
      next: discarded.name,
    };
  const contact = discarded.listsOther ? null : kept.address;
  return { kind: 'rejoin', host: discarded.name, ...(contact !== null && { contact }) };
}

/** The side whose state is kept, then the other. */
function chooseHistory([a, b]: Diverged['sides']): Diverged['sides'] {
  const order =
    Number(b.isTrusted) - Number(a.isTrusted) ||
    Number(b.leads) - Number(a.leads) ||
    Number(b.listsOther) - Number(a.listsOther) ||
    // Of two histories with a leader, the one that has never had other voters is the older.
    Number(a.isOnlyVoter) - Number(b.isOnlyVoter) ||
    Number(a.isLearner) - Number(b.isLearner) ||
    byName(a, b);
  const [first, second] = order <= 0 ? [a, b] : [b, a];
  if (!second.isTrusted || !second.hasOwnChanges) return [first, second];
  // A leader that lacks a follower's changes is the one that was rolled back.
  const wasRolledBack = first.leads && !second.leads;
  return wasRolledBack || !first.hasOwnChanges ? [second, first] : [first, second];
}

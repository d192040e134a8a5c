/**
 * Elections (paper 5.2 and 5.4.1, thesis 9.6): the rule that decides which candidate gets a vote, and a
 * candidate's two phases, pre-vote and vote. The pre-vote changes no state; a candidate starts the real vote
 * only after winning it.
 *
 * On slow disks, storing the votes can take longer than the election timeout. Two rules let such an election
 * finish: a replica that is storing a term or a vote supports no further election, and a candidate that
 * nobody has rejected waits.
 */
import { STALL_ELECTION_TIMEOUTS } from '../limits.ts';
import { becomeLeader } from './leader.ts';
import { isVoter, members } from './membership.ts';
import type { PreVoteRequest, PreVoteResponse, TimeoutNow, VoteRequest, VoteResponse } from './messages.ts';
import { voteResult } from './quorum.ts';
import type { CandidateRole, ReplicaState } from './replica-state.ts';
import { assert, type EntryId, type ReplicaId, type Term, toTerm } from './types.ts';

export interface Voter {
  readonly term: Term;
  /** The candidate that this replica voted for in `term`. */
  readonly vote: ReplicaId | null;
  readonly last: EntryId;
  /** True on the leader, and on a replica that heard from it within the minimum election timeout. */
  readonly leaderIsAlive: boolean;
  /**
   * Whether this replica may vote. False for a while after a restart, so that peers have time to report if
   * this replica's disk was replaced by an older copy.
   */
  readonly mayVote: boolean;
  /** True until `term` and `vote` are durable. */
  readonly isStoringVote: boolean;
}

/** A voter's decision on a vote request. `ignored`: the voter does not even adopt the term of the request. */
export type VoteDecision = 'granted' | 'rejected' | 'ignored';

export function decideVote(voter: Voter, request: PreVoteRequest | VoteRequest): VoteDecision {
  const upToDate = isUpToDate(request.last, voter.last);
  if (request.kind === 'pre-vote-request') {
    // A pre-vote request is never ignored: the response tells a stale replica the current term.
    const wouldVote = voter.mayVote && !voter.leaderIsAlive && !voter.isStoringVote;
    return wouldVote && request.nextTerm > voter.term && upToDate ? 'granted' : 'rejected';
  }

  if (request.term < voter.term) return 'rejected';
  // Ignore the request while the leader is alive, or an isolated or removed replica could depose it.
  if (!voter.mayVote || (voter.leaderIsAlive && !request.transfer)) return 'ignored';

  // A voter has one vote in each term. It grants the same candidate again, because a response may be lost.
  const free = request.term > voter.term || voter.vote === null || voter.vote === request.from;
  return free && upToDate ? 'granted' : 'rejected';
}

/**
 * True if the candidate's log is at least as up to date as the voter's (paper 5.4.1): the log whose last
 * entry has the later term wins; with equal terms, the longer log.
 */
function isUpToDate(candidate: EntryId, voter: EntryId): boolean {
  if (candidate.term !== voter.term) return candidate.term > voter.term;
  return candidate.index >= voter.index;
}

/** Campaigns after an election timeout, or waits for another timeout if this replica cannot campaign now. */
export function handleElectionTimeout(replica: ReplicaState): void {
  if (replica.mayCampaign && !replica.isStoringVote) startPreVote(replica);
  else replica.becomeFollower(replica.term, null);
}

/** Asks the voters whether they would vote for this replica, without raising the term. */
function startPreVote(replica: ReplicaState): void {
  assert(
    replica.mayCampaign && replica.role.kind !== 'leader',
    'only a voter that is not the leader can campaign',
  );

  const role = becomeCandidate(replica, 'pre-vote');
  role.votes.set(replica.id, true);
  requestVotes(replica, role);
  countVotes(replica, role);
}

/**
 * Handles the leader's request to campaign at once (thesis 4.2.3). There is no pre-vote, and voters grant
 * their votes even though the leader is alive. A request from any replica but the current leader is stale and
 * is ignored, so that it cannot depose a newer leader.
 */
export function handleTimeoutNow(replica: ReplicaState, message: TimeoutNow): void {
  const { role, term } = replica;
  if (message.term !== term || role.kind !== 'follower' || role.leader !== message.from) return;
  if (replica.mayCampaign) startVote(replica, true);
}

function startVote(replica: ReplicaState, transfer: boolean): void {
  replica.enterTerm(toTerm(replica.term + 1));
  replica.vote = replica.id;
  requestVotes(replica, becomeCandidate(replica, 'vote', transfer));
}

function becomeCandidate(
  replica: ReplicaState,
  phase: CandidateRole['phase'],
  transfer = false,
): CandidateRole {
  const role: CandidateRole = {
    kind: 'candidate',
    phase,
    transfer,
    since: replica.now,
    votes: new Map(),
    electionAt: replica.now + replica.randomTimeout(),
    retryAt: replica.now + replica.options.heartbeatMs,
  };
  replica.role = role;
  return role;
}

function requestVotes(replica: ReplicaState, role: CandidateRole): void {
  const { id, term, log } = replica;
  for (const to of members(log.configuration)) {
    if (to === id || role.votes.has(to) || !isVoter(log.configuration, to)) continue;
    if (role.phase === 'pre-vote') {
      const nextTerm = toTerm(term + 1);
      replica.send({ kind: 'pre-vote-request', from: id, to, term, nextTerm, last: log.last });
    } else {
      const { transfer } = role;
      replica.sendAfterPersist({ kind: 'vote-request', from: id, to, term, last: log.last, transfer });
    }
  }
}

/** Repeats the request to voters that have not responded, and starts over after the election timeout. */
export function tickCandidate(replica: ReplicaState, role: CandidateRole): void {
  if (replica.now >= role.electionAt) {
    if (!awaitsVotes(replica, role)) {
      handleElectionTimeout(replica);
      return;
    }
    role.electionAt = replica.now + replica.randomTimeout();
  }

  if (replica.now >= role.retryAt) {
    role.retryAt = replica.now + replica.options.heartbeatMs;
    requestVotes(replica, role);
  }
}

/**
 * True if the election goes on after its timeout. While no voter has rejected the candidate, the vote is not split and
 * a new term would not help; lost requests are repeated anyway. The wait is limited to two slow disk writes: the
 * candidate's own vote, and then the voters' votes.
 */
function awaitsVotes({ now, options }: ReplicaState, role: CandidateRole): boolean {
  const isRejected = [...role.votes.values()].includes(false);
  const stallMs = STALL_ELECTION_TIMEOUTS * options.electionTimeoutMsMax;
  return role.phase === 'vote' && !isRejected && now < role.since + 2 * stallMs;
}

/** Counts our own vote, now that it is durable. */
export function ownVotePersisted(replica: ReplicaState, role: CandidateRole): void {
  const { durable } = replica.journal;
  if (role.phase !== 'vote' || durable.term !== replica.term || durable.vote !== replica.id) return;
  role.votes.set(replica.id, true);
  countVotes(replica, role);
}

export function handlePreVoteRequest(replica: ReplicaState, message: PreVoteRequest): void {
  const { id, term } = replica;
  replica.send({
    kind: 'pre-vote-response',
    from: id,
    to: message.from,
    term,
    nextTerm: message.nextTerm,
    granted: decideVote(asVoter(replica), message) === 'granted',
  });
}

export function handleVoteRequest(replica: ReplicaState, message: VoteRequest): void {
  const decision = decideVote(asVoter(replica), message);
  if (decision === 'ignored') return;
  if (message.term > replica.term) replica.becomeFollower(message.term, null);

  const granted = decision === 'granted';
  if (granted && replica.vote === null) {
    replica.vote = message.from;
    // Paper 5.2: a replica that grants a vote restarts its election timer. A repeated request does not
    // restart it, or a candidate that can send but not receive would keep this replica from ever campaigning.
    replica.becomeFollower(replica.term, null);
  }

  const { id, term } = replica;
  replica.sendAfterPersist({ kind: 'vote-response', from: id, to: message.from, term, granted });
}

function asVoter(replica: ReplicaState): Voter {
  const { term, vote, leaderIsAlive, mayVote, isStoringVote, log } = replica;
  return { term, vote, leaderIsAlive, mayVote, isStoringVote, last: log.last };
}

export function handlePreVoteResponse(replica: ReplicaState, message: PreVoteResponse): void {
  const { role } = replica;
  if (role.kind !== 'candidate' || role.phase !== 'pre-vote') return;
  if (message.nextTerm === replica.term + 1) recordVote(replica, role, message.from, message.granted);
}

export function handleVoteResponse(replica: ReplicaState, message: VoteResponse): void {
  const { role } = replica;
  if (role.kind !== 'candidate' || role.phase !== 'vote') return;
  recordVote(replica, role, message.from, message.granted);
}

function recordVote(replica: ReplicaState, role: CandidateRole, from: ReplicaId, granted: boolean): void {
  if (role.votes.has(from)) return;
  role.votes.set(from, granted);
  countVotes(replica, role);
}

function countVotes(replica: ReplicaState, role: CandidateRole): void {
  const result = voteResult(replica.log.configuration, (id) => role.votes.get(id));
  if (result === 'lost') replica.becomeFollower(replica.term, null);
  if (result !== 'won') return;

  if (role.phase === 'pre-vote') startVote(replica, false);
  else becomeLeader(replica);
}

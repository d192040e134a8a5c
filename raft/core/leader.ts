/**
 * What a leader does besides replication: it appends and commits entries, sends heartbeats, completes
 * membership changes, and steps down when no quorum responds or when it is no longer a voter.
 */
import { STALL_ELECTION_TIMEOUTS } from '../limits.ts';
import { isLarge } from './cluster-size.ts';
import { sendRound } from './heartbeat.ts';
import { expireTransfer } from './leadership-transfer.ts';
import { entryBytes } from './log.ts';
import { isJoint, isVoter, leaveJoint, type Membership, members, planChange } from './membership.ts';
import { Progress } from './progress.ts';
import { quorumReached } from './quorum.ts';
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import { replicate } from './replication.ts';
import { assert, type Entry, type EntryId, type ReplicaId, toLogIndex } from './types.ts';

export type ProposeResult =
  | { readonly kind: 'appended'; readonly id: EntryId }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'busy' }
  /** Leadership is being transferred. The caller should ask again soon. */
  | { readonly kind: 'transferring' }
  | { readonly kind: 'too-large' };

export type ChangeResult =
  | { readonly kind: 'appended'; readonly id: EntryId }
  | { readonly kind: 'not-leader'; readonly leader: ReplicaId | null }
  | { readonly kind: 'in-progress' }
  | { readonly kind: 'invalid'; readonly reason: string };

/** Starts leading. The no-op entry lets the leader commit entries of earlier terms (paper 5.4.2 and 8). */
export function becomeLeader(replica: ReplicaState): void {
  assert(replica.role.kind === 'candidate', 'only a candidate becomes leader');
  const leader: LeaderRole = {
    kind: 'leader',
    since: replica.now,
    peers: new Map(),
    sequence: 0,
    rounds: [],
    reads: { waiting: [], round: null },
    transfer: null,
    uncommittedBytes: replica.log.bytesAbove(replica.commit),
    progressAt: replica.now,
  };
  replica.role = leader;

  trackPeers(replica, leader);
  append(replica, leader, { kind: 'noop', ...nextId(replica) });
  sendHeartbeats(replica, leader);
}

function nextId({ term, log }: ReplicaState): EntryId {
  return { term, index: toLogIndex(log.lastIndex + 1) };
}

/** Appends an entry to the leader's log. The entry must have the term and index that `nextId` returns. */
function append(replica: ReplicaState, leader: LeaderRole, entry: Entry): void {
  if (replica.commit === replica.log.lastIndex) leader.progressAt = replica.now;
  replica.append([entry]);
  leader.uncommittedBytes += entryBytes(entry);
  if (entry.kind === 'configuration') trackPeers(replica, leader);
}

/** Keeps one Progress for each other member of the latest configuration, committed or not. */
function trackPeers(replica: ReplicaState, leader: LeaderRole): void {
  const { log, options, now } = replica;
  const ids = new Set(members(log.configuration).filter((id) => id !== replica.id));
  for (const id of leader.peers.keys()) if (!ids.has(id)) leader.peers.delete(id);

  for (const id of ids) {
    const peer = leader.peers.getOrInsertComputed(
      id,
      () => new Progress(toLogIndex(log.lastIndex + 1), options, now),
    );

    if (isVoter(log.configuration, id)) {
      // A promoted learner is part of the quorum at once, so its next heartbeat cannot wait.
      peer.heartbeatAt = now;
      peer.voterSince ??= now;
    } else peer.voterSince = null;

    const isOneOfMany = peer.voterSince === null && isLarge(log.configuration);
    peer.slowHeartbeatMs = isOneOfMany ? options.manyLearnersHeartbeatMs : undefined;
  }
}

export function propose(replica: ReplicaState, payload: Uint8Array): ProposeResult {
  const { role, options } = replica;
  if (role.kind !== 'leader') return { kind: 'not-leader', leader: replica.leader };
  if (payload.length > options.maxCommandBytes) return { kind: 'too-large' };
  if (role.transfer !== null) return { kind: 'transferring' };

  // Also limit the bytes that wait for our own disk: the other voters can commit entries while our disk is
  // stuck, and those entries would pile up in memory.
  const waitingBytes = Math.max(role.uncommittedBytes, replica.journal.waitingBytes);
  if (waitingBytes + payload.length > options.maxUncommittedBytes) return { kind: 'busy' };

  const id = nextId(replica);
  // No object spread of `id`: it would cost as much as the rest of this function.
  append(replica, role, { kind: 'command', term: id.term, index: id.index, payload });
  return { kind: 'appended', id };
}

export function changeConfiguration(replica: ReplicaState, target: Membership): ChangeResult {
  const { role, log } = replica;
  if (role.kind !== 'leader') return { kind: 'not-leader', leader: replica.leader };

  // Thesis 4.1 with the correction of 2015: a leader must commit an entry of its own term before it changes
  // the membership. Otherwise two leaders could each commit a change without having the other's.
  const settled = log.term(replica.commit) === replica.term && log.configurationIndex <= replica.commit;
  if (!settled || isJoint(log.configuration) || role.transfer !== null) return { kind: 'in-progress' };

  const plan = planChange(log.configuration, target);
  if (plan.kind === 'invalid') return plan;

  const { configuration } = plan;
  const id = nextId(replica);
  append(replica, role, { kind: 'configuration', ...id, configuration });
  return { kind: 'appended', id };
}

/**
 * Commits entries that a quorum holds durably, if the last of them is of the current term (paper 5.4.2,
 * figure 8). The leader's own disk counts as one member of the quorum.
 */
export function advanceCommit(replica: ReplicaState, leader: LeaderRole): void {
  const { log, journal } = replica;
  const reached = quorumReached(log.configuration, (id) =>
    id === replica.id ? journal.stable : (leader.peers.get(id)?.match ?? toLogIndex(0)),
  );
  if (reached <= replica.commit || log.term(reached) !== replica.term) return;

  for (const entry of log.slice(toLogIndex(replica.commit + 1), reached)) {
    leader.uncommittedBytes -= entryBytes(entry);
  }
  replica.commitTo(reached);
  leader.progressAt = replica.now;

  if (log.configurationIndex <= reached) configurationCommitted(replica, leader);
}

/**
 * Acts on a committed configuration: ends the joint phase (paper section 6), even one that another leader
 * began, or steps down if this leader is no longer a voter.
 */
function configurationCommitted(replica: ReplicaState, leader: LeaderRole): void {
  const { configuration } = replica.log;
  if (isJoint(configuration)) {
    const next = leaveJoint(configuration);
    append(replica, leader, { kind: 'configuration', ...nextId(replica), configuration: next });
  } else if (!isVoter(configuration, replica.id)) {
    // Tell the peers that our removal is committed before we step down and stop sending.
    replicate(replica, leader);
    replica.becomeFollower(replica.term, null);
  }
}

/**
 * The time at which the leader must step down because replication has stalled: no other voter acknowledges
 * more entries, or our own disk confirms no write. Check-quorum misses this case, because heartbeats are
 * small, need no disk, and may still get responses. Infinity if no entry or write is pending, and for a sole
 * voter, which nobody could replace.
 */
function stalledAt(replica: ReplicaState, leader: LeaderRole): number {
  const { log, commit, journal, options } = replica;
  const { voters, outgoing } = log.configuration;
  if (voters.length === 1 && outgoing.length === 0) return Number.POSITIVE_INFINITY;

  const since = Math.min(
    log.lastIndex > commit ? leader.progressAt : Number.POSITIVE_INFINITY,
    journal.waitingSince ?? Number.POSITIVE_INFINITY,
  );
  return since + STALL_ELECTION_TIMEOUTS * options.electionTimeoutMsMax;
}

/**
 * The latest time at which a quorum of voters is known to have accepted this replica as leader, judged by
 * their heartbeat responses. The leader counts itself as part of the quorum.
 */
function quorumActiveAt(replica: ReplicaState, leader: LeaderRole): number {
  return quorumReached(replica.log.configuration, (id) => {
    const peer = leader.peers.get(id);
    if (id === replica.id || peer === undefined) return replica.now;
    // A newly promoted voter counts as active at the time of its promotion, so that it gets a full timeout:
    // as a learner it got fewer heartbeats, and its last response may have been lost.
    return Math.max(peer.activeAt, peer.voterSince ?? leader.since);
  });
}

export function tickLeader(replica: ReplicaState, leader: LeaderRole): void {
  const { now, options } = replica;
  if (now >= quorumActiveAt(replica, leader) + options.electionTimeoutMsMax) {
    // Check-quorum: a leader that reaches only a minority must step down. Otherwise the voters that still get
    // its heartbeats would refuse to elect a new leader.
    replica.becomeFollower(replica.term, null);
    return;
  }

  if (now >= stalledAt(replica, leader)) {
    // Delay our next campaign. Our log may be the longest, so we could otherwise be elected again.
    replica.becomeFollower(replica.term, null, 2 * options.electionTimeoutMsMax);
    return;
  }

  expireTransfer(replica, leader);
  sendHeartbeats(replica, leader);
  for (const progress of leader.peers.values()) progress.expire(now);
}

export function leaderDeadline(replica: ReplicaState, leader: LeaderRole): number {
  let deadline = Number.POSITIVE_INFINITY;
  for (const progress of leader.peers.values()) {
    deadline = Math.min(deadline, progress.heartbeatAt, progress.retransmitAt, progress.noticeAt);
  }
  if (leader.transfer !== null) deadline = Math.min(deadline, leader.transfer.deadline);
  // A leader without peers is always its own quorum.
  if (deadline === Number.POSITIVE_INFINITY) return deadline;

  return Math.min(
    deadline,
    stalledAt(replica, leader),
    quorumActiveAt(replica, leader) + replica.options.electionTimeoutMsMax,
  );
}

/** Sends a heartbeat to every peer that is due for one, all with the same sequence number. */
function sendHeartbeats(replica: ReplicaState, leader: LeaderRole): void {
  const { now, options, log } = replica;
  const due = [...leader.peers].filter(([, progress]) => now >= progress.heartbeatAt);
  if (due.length === 0) return;

  for (const [to, progress] of due) {
    const usualMs = isVoter(log.configuration, to) ? options.heartbeatMs : options.learnerHeartbeatMs;
    const slowMs = progress.slowHeartbeatMs;
    const interval = slowMs ?? usualMs;
    // In a large cluster, each learner's heartbeat is shifted by its id. Otherwise all learners would respond
    // at once, and delay the responses of the voters.
    const offset = slowMs === undefined ? 0 : (to * options.heartbeatMs) % slowMs;
    // Align heartbeats to multiples of the interval since the election, so that one timer serves all peers.
    const start = leader.since + offset;
    progress.heartbeatAt = start + (Math.floor((now - start) / interval) + 1) * interval;
  }
  sendRound(replica, leader, due);
}

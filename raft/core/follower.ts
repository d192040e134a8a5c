/**
 * How a replica handles the messages of a leader. Datagrams may be old, duplicated or reordered, so a
 * follower relies only on what each single message proves: an old append request removes no matching entry,
 * and the commit index never passes the last entry that this message has shown to match the leader's log.
 */
import { SNAPSHOT_FORMAT_BYTES_MAX } from '../limits.ts';
import { follows } from './log.ts';
import { isVoter, members } from './membership.ts';
import type { AppendRequest, HeartbeatRequest, SnapshotChunk } from './messages.ts';
import type { FollowerRole, ReplicaState } from './replica-state.ts';
import { SnapshotAssembly } from './snapshot-assembly.ts';
import {
  assert,
  type EntryId,
  HistoryConflictError,
  type LogIndex,
  type ReplicaId,
  type Snapshot,
  toLogIndex,
} from './types.ts';

export type LeaderMessage = AppendRequest | HeartbeatRequest | SnapshotChunk;

/** Follows the leader of the current term (paper 5.2) and restarts the election timer. */
export function follow(replica: ReplicaState, leader: ReplicaId): void {
  if (replica.leader !== null && replica.leader !== leader)
    throw new HistoryConflictError(
      leader,
      `two leaders in term ${replica.term}: ${replica.leader} and ${leader}`,
    );
  if (replica.role.kind === 'follower' && replica.role.leader === leader) heard(replica, replica.role);
  else replica.becomeFollower(replica.term, leader);
}

function heard(replica: ReplicaState, role: FollowerRole): void {
  role.heardAt = replica.now;
  role.electionAt = replica.now + role.timeoutMs;
}

/**
 * False for a message that no correct leader sends. Such a message is dropped before it changes any state,
 * even the term.
 */
export function isWellFormed(message: LeaderMessage): boolean {
  switch (message.kind) {
    case 'append-request': {
      const last = message.entries.at(-1) ?? message.prev;
      return follows(message.prev, message.entries) && last.term <= message.term;
    }
    case 'snapshot-chunk': {
      const { meta, size, offset, data } = message;
      const isInside = size <= SNAPSHOT_FORMAT_BYTES_MAX && offset + data.length <= size;
      return meta.last.term <= message.term && isInside && (data.length > 0 || size === 0);
    }
    case 'heartbeat-request':
      return true;
  }
}

/**
 * Sends our newer term to the leader of an earlier term, so that it steps down. The message is a heartbeat
 * response with sequence number 0, which no real heartbeat has.
 */
export function answerStaleLeader(replica: ReplicaState, message: LeaderMessage): void {
  const { id, term, log } = replica;
  const lastIndex = log.lastIndex;
  replica.send({ kind: 'heartbeat-response', from: id, to: message.from, term, sequence: 0, lastIndex });
}

export function handleAppend(replica: ReplicaState, message: AppendRequest): void {
  follow(replica, message.from);
  const last = toLogIndex(message.prev.index + message.entries.length);

  // The request ends within our committed entries, which match every leader's log (paper 5.4).
  if (last <= replica.commit) {
    accept(replica, message.from, replica.commit);
    return;
  }

  const { prev, entries } = withoutCommitted(replica, message);
  if (!replica.log.contains(prev)) {
    reject(replica, message.from, prev);
    return;
  }

  // Truncate only at a real conflict: a delayed request must not remove entries that a later one has added.
  const missing = replica.log.firstMissing(entries);
  if (missing !== null) {
    if (missing <= replica.log.lastIndex) replica.truncate(missing);
    replica.append(entries.filter((entry) => entry.index >= missing));
  }

  replica.commitTo(toLogIndex(Math.min(message.commit, last)));
  accept(replica, message.from, last);
}

/**
 * Drops the entries of a request that are committed here, and that this log may have compacted. Throws if the
 * leader's entry at our commit index differs from ours.
 */
function withoutCommitted(
  replica: ReplicaState,
  message: AppendRequest,
): Pick<AppendRequest, 'prev' | 'entries'> {
  const { commit } = replica;
  if (message.prev.index > commit) return message;

  const prev =
    message.prev.index === commit ? message.prev : message.entries[commit - message.prev.index - 1];
  assert(prev !== undefined, 'the message ends below the commit index');
  if (!replica.log.contains(prev))
    throw new HistoryConflictError(
      message.from,
      `the leader of term ${message.term} conflicts with committed entry ${commit}`,
    );

  return { prev, entries: message.entries.slice(commit - message.prev.index) };
}

function accept(replica: ReplicaState, to: ReplicaId, match: LogIndex): void {
  replica.sendAfterPersist({ kind: 'append-accepted', from: replica.id, to, term: replica.term, match });
}

function reject(replica: ReplicaState, to: ReplicaId, prev: EntryId): void {
  replica.send({
    kind: 'append-rejected',
    from: replica.id,
    to,
    term: replica.term,
    rejected: prev.index,
    hint: replica.log.lastAtMost(prev),
  });
}

export function handleHeartbeat(replica: ReplicaState, message: HeartbeatRequest): void {
  follow(replica, message.from);
  const { log } = replica;

  // A correct leader never announces a commit index beyond the end of our log. Ignore such an index, because
  // it could commit an entry that differs from the leader's.
  if (message.commit <= log.lastIndex) replica.commitTo(message.commit);

  const { id: from, term } = replica;
  const { sequence } = message;
  for (const to of [message.from, ...votersToInform(replica, message.from)]) {
    replica.send({ kind: 'heartbeat-response', from, to, term, sequence, lastIndex: log.lastIndex });
  }
}

/**
 * The other voters that get a copy of our heartbeat response, for a few heartbeats after each write to our
 * disk. They ignore the response itself, but every message carries its sender's disk position (the number of
 * writes). A voter that knows this position refuses us if our disk is replaced by an older copy, even if the
 * leader is gone by then.
 */
function votersToInform(replica: ReplicaState, leader: ReplicaId): readonly ReplicaId[] {
  const { id, log, options, now } = replica;
  // Reads cause extra heartbeats, so limit how often copies are sent. The limit is half a heartbeat interval
  // rather than a whole one, because timers are not exact.
  const isDue = now >= replica.informedAt + options.heartbeatMs / 2;
  if (replica.writesToReport === 0 || !isDue || !replica.isVoter) return [];

  replica.writesToReport -= 1;
  replica.informedAt = now;
  return members(log.configuration).filter(
    (to) => to !== id && to !== leader && isVoter(log.configuration, to),
  );
}

export function handleSnapshotChunk(replica: ReplicaState, message: SnapshotChunk): void {
  follow(replica, message.from);
  const { last } = message.meta;
  // Paper section 7: a snapshot that describes a prefix of our log only tells that this prefix is committed.
  if (last.index > replica.commit && replica.log.contains(last)) replica.commitTo(last.index);

  if (last.index > replica.commit) {
    const snapshot = assemble(replica, message);
    if (snapshot === null) {
      reportReceived(replica, message);
      return;
    }
    replica.restore(snapshot);
  }
  accept(replica, message.from, replica.commit);
}

/** Adds a chunk. Returns the snapshot if it is now complete. */
function assemble(replica: ReplicaState, message: SnapshotChunk): Snapshot | null {
  const assembly = assemblyFor(replica, message);
  if (assembly === null) return null;
  assembly.add(message);
  if (!assembly.isComplete) return null;
  replica.incoming = null;
  return assembly.finish(replica.digest);
}

/**
 * Returns the partly received snapshot that a chunk belongs to. A chunk of a newer snapshot, or of a
 * different snapshot from a newer leader, discards the received part and starts over. Returns null for a late
 * chunk of an older snapshot.
 */
function assemblyFor(replica: ReplicaState, message: SnapshotChunk): SnapshotAssembly | null {
  const { incoming } = replica;
  if (incoming?.isOf(message)) {
    incoming.term = message.term;
    return incoming;
  }

  const isLate =
    incoming !== null &&
    message.term === incoming.term &&
    message.meta.last.index <= incoming.meta.last.index;
  if (isLate) return null;

  replica.incoming = new SnapshotAssembly(message);
  return replica.incoming;
}

function reportReceived(replica: ReplicaState, { from: to, meta: { last } }: SnapshotChunk): void {
  const { id, term, incoming } = replica;
  const received = incoming?.meta.last.index === last.index ? incoming.received : 0;
  replica.send({ kind: 'snapshot-received', from: id, to, term, last, received });
}

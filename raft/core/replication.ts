/**
 * The leader's side of replication: what it sends to each peer, and how it handles the responses. The peer's
 * Progress decides what may be sent. Messages are built only when the runtime calls takeEffects(), so that
 * proposals from the same turn of the event loop share messages.
 */

import { roundSentAt } from './heartbeat.ts';
import { entryBytes } from './log.ts';
import { isVoter } from './membership.ts';
import type { AppendAccepted, AppendRejected, HeartbeatResponse, SnapshotReceived } from './messages.ts';
import type { Progress } from './progress.ts';
import { confirmReads } from './reads.ts';
import type { LeaderRole, ReplicaState } from './replica-state.ts';
import { type ReplicaId, toLogIndex } from './types.ts';

/** Sends each peer the entries that it lacks, as far as its window allows. */
export function replicate(replica: ReplicaState, leader: LeaderRole): void {
  for (const [to, progress] of leader.peers) replicateTo(replica, to, progress);
}

function replicateTo(replica: ReplicaState, to: ReplicaId, progress: Progress): void {
  const { log, options } = replica;
  while (progress.canSend) {
    const prevIndex = toLogIndex(progress.next - 1);
    const prevTerm = log.term(prevIndex);
    if (prevTerm === null) {
      startSnapshot(replica, progress);
      break;
    }

    const probing = progress.state.kind === 'probe';
    const bytesMax = probing ? options.maxProbeBytes : options.maxAppendBytes;
    const entries = log.chunk(progress.next, bytesMax, progress.getsBatches ? replica.commit : log.lastIndex);
    const last = toLogIndex(prevIndex + entries.length);
    // The receiver commits at most up to the last entry of this message.
    const commit = toLogIndex(Math.min(last, replica.commit));

    if (entries.length === 0 && !probing) {
      // Send a new commit index by itself only after it is applied here and `commitNoticeMs` has passed. A
      // client that waited for the commit often writes again at once, and its new entry carries the index for
      // free.
      if (Math.min(commit, replica.applied) <= progress.commitSent) return;
      progress.noticeAt = Math.min(progress.noticeAt, replica.now + (options.commitNoticeMs ?? 0));
      if (replica.now < progress.noticeAt) return;
    }

    replica.send({
      kind: 'append-request',
      from: replica.id,
      to,
      term: replica.term,
      prev: { term: prevTerm, index: prevIndex },
      entries,
      commit: replica.commit,
    });
    const bytes = entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
    progress.appendSent(last, bytes, commit, replica.now);
  }

  sendChunks(replica, to, progress);
}

/** Starts a snapshot transfer, or waits for a heartbeat response if the peer is not responding. */
function startSnapshot(replica: ReplicaState, progress: Progress): void {
  const { snapshot } = replica.log;
  if (snapshot === null || isSilent(replica, progress)) progress.pause();
  else progress.snapshotStarted(snapshot);
}

/** Sends as many chunks of the snapshot as the window allows. */
function sendChunks(replica: ReplicaState, to: ReplicaId, progress: Progress): void {
  const { id: from, term, options, now } = replica;
  for (;;) {
    const next = progress.nextChunk;
    if (next === null) return;

    const { meta, data, digest } = next.snapshot;
    const chunk = data.subarray(next.offset, next.offset + options.snapshotChunkBytes);
    const { offset } = next;
    replica.send({
      kind: 'snapshot-chunk',
      from,
      to,
      term,
      meta,
      size: data.length,
      digest,
      offset,
      data: chunk,
    });
    progress.chunkSent(chunk.length, now);
  }
}

export function handleSnapshotReceived(
  replica: ReplicaState,
  leader: LeaderRole,
  message: SnapshotReceived,
): void {
  const progress = leader.peers.get(message.from);
  const isNews = progress?.chunksReceived(message.last, message.received, replica.now) ?? false;
  if (isNews && isVoter(replica.log.configuration, message.from)) leader.progressAt = replica.now;
}

/** Returns true if the peer has acknowledged more than before. */
export function handleAccepted(replica: ReplicaState, leader: LeaderRole, message: AppendAccepted): boolean {
  const progress = leader.peers.get(message.from);
  // No peer can have more of our log than we have.
  if (progress === undefined || message.match > replica.log.lastIndex) return false;
  const isNews = progress.accepted(message.match, replica.log.term(message.match) !== null, replica.now);
  if (isNews && isVoter(replica.log.configuration, message.from)) leader.progressAt = replica.now;
  return isNews;
}

export function handleRejected(replica: ReplicaState, leader: LeaderRole, message: AppendRejected): void {
  const candidate = replica.log.lastAtMost(message.hint).index;
  leader.peers.get(message.from)?.rejected(message.rejected, candidate, replica.now);
}

export function handleHeartbeatResponse(
  replica: ReplicaState,
  leader: LeaderRole,
  message: HeartbeatResponse,
): void {
  // Ignore the response if its heartbeat is too old to show that the peer still follows us.
  const sentAt = roundSentAt(leader, message.sequence);
  if (sentAt === null) return;

  const { sequence, lastIndex } = message;
  leader.peers.get(message.from)?.heartbeatAnswered({ sequence, sentAt, lastIndex }, replica.now);
  confirmReads(replica, leader);
}

/**
 * The lowest log index after which any responding peer still needs entries, so that compaction can keep them.
 * Infinity if no peer responds.
 */
export function lowestNeeded(replica: ReplicaState, leader: LeaderRole): number {
  const resumptions: readonly number[] = [...leader.peers.values()]
    .filter((progress) => !isSilent(replica, progress))
    .map(({ state, match }) => (state.kind === 'snapshot' ? state.snapshot.meta.last.index : match));
  return Math.min(...resumptions);
}

/** True if the peer has missed its heartbeats for longer than an election timeout. */
function isSilent(replica: ReplicaState, progress: Progress): boolean {
  const silenceMs = replica.options.electionTimeoutMsMax + (progress.slowHeartbeatMs ?? 0);
  return replica.now - progress.activeAt >= silenceMs;
}

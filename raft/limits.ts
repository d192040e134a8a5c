/** Bounds and durations of the Raft library, each with its reason. Durations are in milliseconds. */

/** The leader sends a heartbeat to each voter at this interval. */
export const HEARTBEAT_MS = 250;
/** Each election timeout is drawn uniformly from [MIN, MAX). An election starts after at least four lost heartbeats. */
export const ELECTION_TIMEOUT_MS_MIN = 1_000;
export const ELECTION_TIMEOUT_MS_MAX = 2_000;
/**
 * A leader steps down when its entries make no progress for this many of the longest election timeouts. Long enough for
 * the largest command on a slow link.
 */
export const STALL_ELECTION_TIMEOUTS = 5;
/**
 * The leader sends heartbeats to learners less often: they do not vote, so a heartbeat only tells them the commit index
 * and tells the leader that they are alive.
 */
export const LEARNER_HEARTBEAT_MS = 1_000;

/**
 * Largest UDP payload that we send. 1,200 bytes is the minimum that QUIC requires of a path: it fits without IP
 * fragmentation, also through vxlan and PPPoE.
 */
export const MAX_DATAGRAM_BYTES = 1_200;
/** Largest command that a client may propose. */
export const MAX_COMMAND_BYTES: number = 1 << 20;
/**
 * Most replicas in one configuration: voters, outgoing voters and learners together. Eight times the largest cluster
 * that the design is sized for.
 */
export const MAX_CONFIGURATION_REPLICAS = 4_096;
/** Largest frame on a TLS stream. The largest append request must fit. */
export const MAX_FRAME_BYTES: number = 16 << 20;
/**
 * Largest state that the leader lets grow, by default. The state machine lives in memory, and so do its snapshot and a
 * snapshot that is being received.
 */
export const MAX_SNAPSHOT_BYTES: number = 256 << 20;
/** Largest snapshot that the formats of disk and network can hold. A state may end up above the leader's limit. */
export const SNAPSHOT_FORMAT_BYTES_MAX: number = 2 ** 32 - 1;
/** A leader whose state has reached its limit measures it again at most this often. It may have shrunk. */
export const STATE_MEASURED_MS = 10_000;
/**
 * Size of the pieces in which a snapshot is sent. Small, so that a heartbeat on the same stream does not wait long
 * behind one; large enough to fill a fast stream.
 */
export const SNAPSHOT_CHUNK_BYTES: number = 256 << 10;
export const MAX_SNAPSHOT_INFLIGHT_BYTES: number = 1 << 20;
/** Most unacknowledged bytes of append requests to one peer. As much as a socket's default receive buffer holds. */
export const MAX_INFLIGHT_BYTES: number = 256 << 10;
export const MAX_INFLIGHT_MESSAGES = 128;
/** Most bytes of entries in one append request, before it is split into datagrams. */
export const MAX_APPEND_BYTES: number = 64 << 10;
/** Most bytes of uncommitted proposals. Above this the leader answers `busy`. */
export const MAX_UNCOMMITTED_BYTES: number = 16 << 20;
/** A snapshot is taken after this many applied entries, if the log is also large enough for the state. */
export const SNAPSHOT_ENTRIES = 1_000;
/**
 * Bytes of log for each byte of state between two snapshots. A snapshot writes the whole state, so a large state needs
 * fewer of them: with 1, snapshots at most double what is written.
 */
export const SNAPSHOT_LOG_RATIO = 1;
/** A snapshot is also taken after this many bytes of applied entries, if that is in proportion to the state. */
export const SNAPSHOT_BYTES: number = 16 << 20;
export const TRAILING_ENTRIES = 500;

/** How far back a datagram may arrive out of order before it is dropped as a replay. A power of two. */
export const REPLAY_WINDOW_BITS = 4_096;
/** Datagram keys are renewed by a new TLS handshake after this time, or when half of their counters are used. */
export const REKEY_MS: number = 60 * 60 * 1_000;
/** Datagram keys expire after this time. They outlive REKEY_MS because a new handshake fails while TCP is blocked. */
export const KEY_LIFETIME_MS: number = 2 * REKEY_MS;
/**
 * Most datagrams sealed with one key. Far below the limit of AES-256-GCM with counter nonces, and the count fits 32
 * bits.
 */
export const KEY_DATAGRAMS_MAX: number = 2 ** 32 - 1;
/** Replaced keys and replaced sessions stay usable for this long, for messages that are still on their way. */
export const REPLACED_GRACE_MS = 10_000;
/** After this long without an acknowledgement we ask the peer for one, and new messages take the TLS stream. */
export const DATAGRAM_DOUBT_MS = 500;
/**
 * Datagrams to a peer count as blocked when none was acknowledged for this long although the peer spoke over its
 * stream.
 */
export const DATAGRAM_BLOCKED_MS = 1_000;
/** An acknowledgement proves for this long that datagrams arrive. An idle pair asks for a new one afterwards. */
export const DATAGRAM_PROOF_MS = 10_000;
/**
 * Interval between two requests for an acknowledgement. Where datagrams are blocked, the interval doubles from MIN to
 * MAX.
 */
export const DATAGRAM_PROBE_MS = 200;
export const BLOCKED_PROBE_MS_MIN = 1_000;
export const BLOCKED_PROBE_MS_MAX = 8_000;
/**
 * Receive buffer that we request for the UDP socket; the kernel grants at most net.core.rmem_max. Holds a burst of a
 * few hundred peers.
 */
export const RECEIVE_BUFFER_BYTES: number = 4 << 20;

/** Most issuers that we follow above a peer's certificate, because each costs a signature verification. */
export const ISSUERS_MAX = 16;
/** Time from the TCP connection to the first frame, the hello. */
export const HANDSHAKE_TIMEOUT_MS = 5_000;
/**
 * Most connections that have not identified themselves yet. One more closes the oldest of them, so that a flood cannot
 * lock members out.
 */
export const UNPROVEN_CONNECTIONS_MAX = 64;
/** Most sessions of callers that are not replicas. One more closes the oldest that has no request open. */
export const ANONYMOUS_SESSIONS_MAX = 64;
export const ANONYMOUS_FRAME_BYTES_MAX: number = 64 << 10;
/**
 * Most requests in one anonymous session; a joining host needs two. Anybody who wants more has to pay for another
 * handshake.
 */
export const ANONYMOUS_ANSWERS_MAX = 8;
/**
 * Rate limits for new connections: of each address, and of all addresses together that have used up their own. Peers
 * are exempt from both. A TLS handshake costs a millisecond of a core.
 */
export const CONNECTIONS_PER_ADDRESS = { burst: 16, intervalMs: 1_000, keysMax: 4_096 } as const;
export const CONNECTIONS_IN_ALL = { burst: 512, intervalMs: 20 } as const;
/** An anonymous session without a request is closed after this time. */
export const ANONYMOUS_IDLE_MS = 30_000;
/** Most requests of one caller that we answer at the same time. Further ones fail. */
export const ANONYMOUS_REQUESTS_MAX = 4;
export const MEMBER_REQUESTS_MAX = 1_024;
/**
 * Shortest interval between two reports of the positions of the peers' disks, because each report is a write to our own
 * disk.
 */
export const SEEN_MS = 1_000;
/** After a write, a voter tells the other voters at this many heartbeats. Several, because datagrams may be lost. */
export const WRITE_REPORTS = 4;
/** Most unsent bytes of one session. Above this, Raft messages are dropped and requests fail. */
export const SESSION_QUEUE_BYTES_MAX: number = 4 << 20;
/**
 * Most unsent bytes of snapshot chunks in one session: a full window, and the same window once more when it is sent
 * again.
 */
export const SESSION_BULK_BYTES_MAX: number = 2 * MAX_SNAPSHOT_INFLIGHT_BYTES;
/** After PING without a byte from the other side we send a ping; after SILENCE_MAX we close the session. */
export const SESSION_PING_MS = 5_000;
export const SESSION_SILENCE_MS_MAX = 15_000;

/** An application that has not called `listen` or `setPeers` this long after the start of its replica is warned. */
export const SETUP_MS = 3_000;
/** In each pair the replica with the lower id dials. The other one dials after this time. */
export const DIAL_DELAY_MS = 1_000;
export const DIAL_BACKOFF_MS_MIN = 50;
export const DIAL_BACKOFF_MS_MAX = 2_000;
/**
 * After an append request that only the stream could carry, the next ones follow it on the stream for this time, so
 * that they arrive in order.
 */
export const STREAM_AFFINITY_MS = 100;
/**
 * Most entries kept for a follower that is behind the leader's snapshot but answers. One that is further behind gets
 * the snapshot.
 */
export const LAGGING_ENTRIES = 10_000;

/**
 * An unanswered append request is sent again after the measured round trip plus its variance. MIN keeps this above the
 * jitter of timers; INITIAL applies before the first measurement.
 */
export const RETRANSMIT_MS_MIN = 10;
export const RETRANSMIT_MS_INITIAL = 100;
/**
 * Followers learn of a commit with the next entry, or after this time. Long enough for a client that waited for the commit
 * to write again, which halves the messages of clients that write one after the other.
 */
export const COMMIT_NOTICE_MS = 10;
/**
 * Retransmission timeout for snapshots. Snapshot chunks travel on a reliable stream, and a new stream resumes them at
 * once. This timer only covers the unforeseen.
 */
export const SNAPSHOT_RETRY_MS = 10_000;

/**
 * Closing a replica waits at most this long for a write in progress. A disk that does not answer must not keep the process.
 */
export const CLOSE_WAIT_MS = 5_000;
/**
 * When no other write carries the new commit index to the disk, it is written after this time, so that a restart
 * without a quorum knows it.
 */
export const COMMIT_HINT_MS = 20;

/**
 * A peer counts as active for this long after its last answer. A learner answers once a second, so two answers may be
 * lost.
 */
export const PEER_ACTIVE_MS = 3_000;
/** A replica that is to become a voter must catch up first. It is given up when it does not answer for this long. */
export const JOIN_SILENCE_MS = 10_000;
/**
 * A learner is ready to vote when it is at most this many entries behind for at least PEER_STABLE_MS. Consul's
 * autopilot uses the same values.
 */
export const PEER_TRAILING_ENTRIES_MAX = 250;
export const PEER_STABLE_MS = 10_000;
/**
 * A voter that does not answer for this long may be replaced. Longer than a reboot with a file system check, so that
 * maintenance does not cost a host its vote.
 */
export const PEER_DEAD_MS: number = 10 * 60 * 1_000;

/**
 * The fence of a database is synced at once with a new term or vote, otherwise after this many writes or this long.
 * That is the most that a power cut can hide on a disk that ignores syncs.
 */
export const FENCE_SYNC_WRITES = 64;
export const FENCE_SYNC_MS = 1_000;
/** Damaged databases that are kept for an investigation. One more deletes the oldest. */
export const QUARANTINED_DATABASES_MAX = 3;

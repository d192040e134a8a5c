/** Bounds and durations of the Raft library, each with its reason. Durations are in milliseconds. */

/** The leader sends a heartbeat to each voter at this interval. */
export const HEARTBEAT_MS = 250;
/** Each election timeout is drawn uniformly from [MIN, MAX). An election starts after at least four lost heartbeats. */
export const ELECTION_TIMEOUT_MS_MIN = 1_000;
export const ELECTION_TIMEOUT_MS_MAX = 2_000;
/**
 * A leader steps down when replication makes no progress for this many times the maximum election timeout. That is long
 * enough to send the largest command over a slow link.
 */
export const STALL_ELECTION_TIMEOUTS = 5;
/**
 * The leader sends heartbeats to learners less often: they do not vote, so a heartbeat only tells them the commit index
 * and tells the leader that they are alive.
 */
export const LEARNER_HEARTBEAT_MS = 1_000;
/** Beyond this many learners a cluster is large, and the option `manyLearnersHeartbeatMs` applies. */
export const FEW_LEARNERS_MAX = 32;
/**
 * A leader steps down for a learner whose term is at most this far ahead. A voter that was demoted while it campaigned
 * can be ahead, but pre-vote limits that to a few terms.
 */
export const LEARNER_TERM_STEP_MAX = 1_000;
/**
 * After stepping down for a learner's term, a replica ignores later terms of learners for this many times the
 * maximum election timeout.
 */
export const LEARNER_TERM_PAUSE_TIMEOUTS = 30;
/**
 * The largest term increase that a replica accepts from a non-voter, whose promotion it may have missed. A cluster uses
 * fewer terms in a year, even with a faulty learner.
 */
export const UNLISTED_TERM_STEP_MAX: number = 2 ** 32;
/**
 * The highest term that is carried over in a recovery from a lost quorum; above it, the new cluster counts terms from
 * the start. No cluster reaches this term by elections.
 */
export const RECOVERED_TERM_MAX: number = 2 ** 52;

/**
 * Largest UDP payload that we send. 1,200 bytes is the minimum that QUIC requires of a path: it fits without IP
 * fragmentation, also through VXLAN and PPPoE.
 */
export const MAX_DATAGRAM_BYTES = 1_200;
/** Largest command that a client may propose. */
export const MAX_COMMAND_BYTES: number = 1 << 20;
/**
 * Most replicas in one configuration: voters, outgoing voters and learners together. About four times the largest
 * cluster that the design is sized for.
 */
export const MAX_CONFIGURATION_REPLICAS = 4_096;
/** Largest frame on a TLS stream. The largest append request must fit. */
export const MAX_FRAME_BYTES: number = 16 << 20;
/**
 * The default size of the state at which the leader refuses commands. The state is limited because it lives in memory,
 * and so do its snapshot and any snapshot that is being received.
 */
export const MAX_SNAPSHOT_BYTES: number = 256 << 20;
/** Largest snapshot that the disk and network formats can hold. A snapshot may be larger than MAX_SNAPSHOT_BYTES. */
export const SNAPSHOT_FORMAT_BYTES_MAX: number = 2 ** 32 - 1;
/** Shortest interval at which a leader measures a state that has reached its size limit, to see if it has shrunk. */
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
/** A snapshot is taken after this many applied entries, if their size also satisfies SNAPSHOT_LOG_RATIO. */
export const SNAPSHOT_ENTRIES = 1_000;
/**
 * How many bytes of log must be applied between two snapshots, for each byte of state. A snapshot writes the whole
 * state, so a large state should get snapshots less often. With 1, snapshots at most double the bytes written.
 */
export const SNAPSHOT_LOG_RATIO = 1;
/** A snapshot is also taken after this many bytes of applied entries, if they also satisfy SNAPSHOT_LOG_RATIO. */
export const SNAPSHOT_BYTES: number = 16 << 20;
export const TRAILING_ENTRIES = 500;

/** How far back a datagram may arrive out of order before it is dropped as a replay. A power of two. */
export const REPLAY_WINDOW_BITS = 4_096;
/** Datagram keys are renewed by a new TLS handshake after this time, or after half of KEY_DATAGRAMS_MAX datagrams. */
export const REKEY_MS: number = 60 * 60 * 1_000;
/**
 * Datagram keys expire after this time. It is longer than REKEY_MS so that datagrams keep working for a while if TCP is
 * blocked and the keys cannot be renewed.
 */
export const KEY_LIFETIME_MS: number = 2 * REKEY_MS;
/**
 * Most datagrams sealed with one key. Far below the limit of AES-256-GCM with counter nonces, and the count fits 32
 * bits.
 */
export const KEY_DATAGRAMS_MAX: number = 2 ** 32 - 1;
/** Replaced keys and replaced sessions stay usable for this long, for messages that are still on their way. */
export const REPLACED_GRACE_MS = 10_000;
/** When a datagram stays unacknowledged for this long, we probe the peer and send new messages over the TLS stream. */
export const DATAGRAM_SUSPECT_MS = 500;
/**
 * Datagrams to a peer count as blocked when none was acknowledged for this long, although we still hear from the peer.
 */
export const DATAGRAM_BLOCKED_MS = 1_000;
/**
 * How long we wait for a peer's next datagram to acknowledge our response, before we send the peer a probe. Longer than
 * LEARNER_HEARTBEAT_MS, or every learner would probe its leader between two heartbeats.
 */
export const DATAGRAM_TURN_MS = 1_500;
/** How long an acknowledgement counts as proof that datagrams reach a peer. After that, an idle peer is probed again. */
export const DATAGRAM_PROOF_MS = 10_000;
/**
 * Interval between probes, which are datagrams that ask the peer for an acknowledgement. While datagrams are blocked,
 * the interval doubles from BLOCKED_PROBE_MS_MIN to BLOCKED_PROBE_MS_MAX instead.
 */
export const DATAGRAM_PROBE_MS = 200;
export const BLOCKED_PROBE_MS_MIN = 1_000;
export const BLOCKED_PROBE_MS_MAX = 8_000;
/**
 * Receive buffer that we request for the UDP socket; the kernel grants at most net.core.rmem_max. Holds a burst of a
 * few hundred peers.
 */
export const RECEIVE_BUFFER_BYTES: number = 4 << 20;
/** The most datagrams that Node (libuv) reads from one socket in a turn of the event loop. */
export const DATAGRAMS_PER_TURN = 32;
/**
 * Longest time for which a backlog of unread datagrams may explain a missing acknowledgement. It is limited so that a
 * busy replica still detects blocked paths.
 */
export const BACKLOG_MS_MAX = 5_000;

/** Most issuer certificates that we check in a peer's certificate chain. Each costs a signature verification. */
export const ISSUERS_MAX = 16;
/** Longest wait from the TCP connection to the first frame, the hello, in which the other side identifies itself. */
export const HANDSHAKE_TIMEOUT_MS = 5_000;
/**
 * The handshake timeout of a caller that waits in the server's queue (`waitsItsTurn`). It replaces HANDSHAKE_TIMEOUT_MS
 * once the TCP connection is open.
 */
export const QUEUED_HANDSHAKE_TIMEOUT_MS = 120_000;
/**
 * With the transport option `hasManyPeers`, the time that each turn of the event loop may spend on peers of low
 * priority, such as learners. Far below HEARTBEAT_MS.
 */
export const LOW_PRIORITY_MS_PER_TURN = 20;
/**
 * Most tasks that may wait in transport/turn-queue.ts. At this limit, Raft messages to peers of low priority are
 * dropped.
 */
export const LOW_PRIORITY_TASKS_MAX: number = 4 * MAX_CONFIGURATION_REPLICAS;
/**
 * Most incoming connections that have not identified themselves yet; with `hasManyPeers`, one more for each peer. At the
 * limit a new connection closes the oldest, so that a flood cannot lock members out.
 */
export const UNPROVEN_CONNECTIONS_MAX = 64;
/**
 * The listen backlog of a replica that starts with `hasManyPeers`. In a longer queue, callers would time out before
 * they are accepted, and still cost a handshake each. When the queue is full, the caller's TCP retries at no cost to
 * this host.
 */
export const ACCEPT_QUEUE_MAX = 64;
/** Most sessions of callers that are not replicas. At the limit a new session closes the oldest idle session. */
export const ANONYMOUS_SESSIONS_MAX = 64;
export const ANONYMOUS_FRAME_BYTES_MAX: number = 64 << 10;
/** Most requests in one anonymous session; a joining host needs two. More requests need a new TLS handshake. */
export const ANONYMOUS_ANSWERS_MAX = 8;
/**
 * Rate limits for new connections, because a TLS handshake costs a millisecond of CPU time. Each source address has its
 * own allowance; an address that has used it up draws on CONNECTIONS_IN_ALL, which all share. Peers are exempt.
 */
export const CONNECTIONS_PER_ADDRESS = { burst: 16, intervalMs: 1_000, keysMax: 4_096 } as const;
export const CONNECTIONS_IN_ALL = { burst: 512, intervalMs: 20 } as const;
/** An anonymous session without a request is closed after this time. */
export const ANONYMOUS_IDLE_MS = 30_000;
/** Most requests of one caller that we answer at the same time. Further ones fail. */
export const ANONYMOUS_REQUESTS_MAX = 4;
export const MEMBER_REQUESTS_MAX = 1_024;
/**
 * Shortest interval between two saves of the peers' disk positions (rollback-detection.ts). Each save is a write to our
 * own disk.
 */
export const SEEN_MS = 1_000;
/**
 * After a write, a voter copies this many heartbeat responses to the other voters, so that they learn its new disk
 * position. Several are sent because datagrams may be lost.
 */
export const WRITE_REPORTS = 4;
/** Most unsent bytes of one session. Above this, Raft messages are dropped and requests fail. */
export const SESSION_QUEUE_BYTES_MAX: number = 4 << 20;
/** Most unsent bytes of snapshot chunks in one session: a full send window plus its retransmission. */
export const SESSION_BULK_BYTES_MAX: number = 2 * MAX_SNAPSHOT_INFLIGHT_BYTES;
/** After SESSION_PING_MS without a received byte we send a ping; after SESSION_SILENCE_MS_MAX we close the session. */
export const SESSION_PING_MS = 5_000;
export const SESSION_SILENCE_MS_MAX = 15_000;

/** An application that has not called `listen` or `setPeers` this long after the start of its replica is warned. */
export const SETUP_MS = 3_000;
/** Of two replicas, the one with the lower id connects at once. The other waits this long before it connects itself. */
export const DIAL_DELAY_MS = 1_000;
export const DIAL_BACKOFF_MS_MIN = 50;
export const DIAL_BACKOFF_MS_MAX = 2_000;
/** The longest backoff with the options `hasManyPeers` and `backoffFactor`. */
export const LONG_BACKOFF_MS_MAX = 60_000;
/** The longest backoff for a peer that connects by itself and has never accepted a connection, as behind NAT. */
export const INBOUND_PEER_BACKOFF_MS_MAX: number = 10 * 60 * 1_000;
/**
 * The rate limit for our own connection attempts. Hundreds of simultaneous handshakes would slow each other down until
 * all time out, and the same would happen at every retry.
 */
export const DIALS = { burst: 16, intervalMs: 20 } as const;
/**
 * With `hasManyPeers`, peers that connect by themselves are not dialled while this many of our handshakes are under way:
 * DIALS may be too fast for a slow host.
 */
export const HANDSHAKES_MAX = 16;
/**
 * After an append request that was too large for a datagram, further append requests also take the TLS stream for this
 * long, so that they arrive in order.
 */
export const STREAM_AFFINITY_MS = 100;
/**
 * Most log entries that compaction keeps before the snapshot for a follower that lags but still responds. The limit may
 * be exceeded while the kept entries are smaller in total than the snapshot. A follower that is further behind gets the
 * snapshot.
 */
export const LAGGING_ENTRIES = 10_000;

/**
 * Bounds for the retransmission timeout of append requests, which is computed from the measured round-trip time and its
 * variance. The minimum keeps it above the jitter of timers; the initial value applies before the first measurement.
 */
export const RETRANSMIT_MS_MIN = 10;
export const RETRANSMIT_MS_INITIAL = 100;
/**
 * How long the leader waits for a new entry to carry a new commit index to the followers, before it sends the index by
 * itself. A client that waited for the commit can write again in this time, which halves the messages for such clients.
 */
export const COMMIT_NOTICE_MS = 10;
/**
 * Retransmission timeout for snapshot chunks. It is only a safety net, because chunks travel on a reliable stream and a
 * new connection resumes the transfer at once.
 */
export const SNAPSHOT_RETRY_MS = 10_000;

/**
 * Closing a replica waits at most this long for a write in progress, so that a hung disk cannot keep the process alive.
 */
export const CLOSE_WAIT_MS = 5_000;
/**
 * A new commit index is written by itself after this time, unless another write has stored it. A replica that restarts
 * without a quorum then still knows which entries are committed.
 */
export const COMMIT_HINT_MS = 20;

/**
 * A peer counts as active for this long after its last answer. A learner answers once a second, so two answers may be
 * lost.
 */
export const PEER_ACTIVE_MS = 3_000;
/** The promotion of a replica to voter is abandoned if the replica does not answer for this long while catching up. */
export const JOIN_SILENCE_MS = 10_000;
/**
 * A learner is ready to vote once it has stayed at most this many entries behind for PEER_STABLE_MS. Consul's autopilot
 * uses the same values.
 */
export const PEER_TRAILING_ENTRIES_MAX = 250;
export const PEER_STABLE_MS = 10_000;
/**
 * A voter that does not answer for this long may be replaced. Longer than a reboot with a file system check, so that
 * maintenance does not cost a host its vote.
 */
export const PEER_DEAD_MS: number = 10 * 60 * 1_000;

/**
 * The fence file, which records the latest database write (storage/fence.ts), is synced at once for a new term or vote,
 * otherwise after this many writes or FENCE_SYNC_MS. This bounds the writes that a power cut can lose unnoticed on a
 * disk that ignores syncs.
 */
export const FENCE_SYNC_WRITES = 64;
export const FENCE_SYNC_MS = 1_000;
/** Most damaged databases that are kept for investigation. Beyond this number the oldest is deleted. */
export const QUARANTINED_DATABASES_MAX = 3;

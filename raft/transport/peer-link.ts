/** The state that the transport keeps for each peer, and the status that it reports. */
import type { X509Certificate } from 'node:crypto';
import type { ReplicaId } from '../core/types.ts';
import type { DatagramKeys } from './datagram-keys.ts';
import type { DatagramState } from './datagram-path.ts';
import type { Redialer } from './redial.ts';
import type { Session } from './session.ts';
import type { Endpoint } from './transport.ts';

/** A session together with the datagram keys derived from it. Keys must be derived only once for each session. */
export interface KeyedSession {
  readonly session: Session;
  readonly keys: DatagramKeys;
}

export interface PeerLink {
  readonly replica: ReplicaId;
  /**
   * Reconnects to the peer. Null for a member that connected to us but was not named in `setPeers`; its session stays
   * open until the next call of `setPeers`.
   */
  dialler: Redialer | null;
  current: KeyedSession | null;
  /**
   * A session that `current` has replaced. It stays open for REPLACED_GRACE_MS and becomes current again if `current`
   * ends in this time.
   */
  replaced: KeyedSession | null;
  /** The certificate of the newest session. Kept because the datagram keys outlive the session. */
  certificate: X509Certificate | null;
  /** Until this time append requests take the TLS stream, so that they cannot overtake a large request sent there. */
  streamUntilMs: number;
  /** Requests that wait for a session. */
  readonly waiting: Set<(session: Session) => void>;
}

export interface PeerStatus {
  readonly replica: ReplicaId;
  /** True if a session is open. Datagrams may continue without one. */
  readonly connected: boolean;
  /** Milliseconds since the last authentic message; null if there was none. */
  readonly lastHeardMs: number | null;
  /** The destination of datagrams; null before the first session. */
  readonly endpoint: Endpoint | null;
  /** Whether datagrams reach the peer. If not, the session carries all messages. */
  readonly datagrams: DatagramState;
}

export function newPeerLink(replica: ReplicaId): PeerLink {
  return {
    replica,
    dialler: null,
    current: null,
    replaced: null,
    certificate: null,
    streamUntilMs: 0,
    waiting: new Set(),
  };
}

/** What an application tells its PeerTransport: who and where the replica is, and whom it trusts. */
import type { X509Certificate } from 'node:crypto';
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import type { TlsIdentity, TransportLog } from './acceptor.ts';
import type { Refusal } from './frame.ts';
import type { Caller } from './session.ts';
import type { Endpoint } from './transport.ts';

export interface PeerTransportOptions {
  readonly self: ReplicaId;
  /** Identifies the cluster. Replicas with different contexts refuse each other. */
  readonly context: Uint8Array;
  /** The IP address, which may be a wildcard but no host name, and the port for TCP and UDP; 0 chooses a free one. */
  readonly bind: Endpoint;
  /** The address to connect from, if `bind` is a wildcard. Without one the operating system chooses. */
  readonly sourceFor?: ((endpoint: Endpoint) => string | undefined) | undefined;
  readonly tls: TlsIdentity;
  /** The possible addresses of a replica. Called before each attempt; the addresses are tried in turn. */
  readonly endpointsOf: (replica: ReplicaId) => readonly Endpoint[];
  /**
   * True for a replica that dials this one whenever it can; by default none does. As long as such a replica has never
   * accepted a connection, as behind NAT, the pause between attempts grows to minutes instead of seconds.
   */
  readonly connectsByItself?: (replica: ReplicaId) => boolean;
  /**
   * Whether the replicas that connect by themselves get a low priority; false by default. Attempts to dial them then
   * have a queue of their own, start one in each turn of the event loop, wait while 16 handshakes are under way, and
   * back off to a minute. If true when `listen` is called, it also shortens the listen backlog. The messages and
   * requests of those replicas get 20 ms in each turn of the event loop, so that they delay neither the other replicas
   * nor the disk.
   */
  readonly hasManyPeers?: () => boolean;
  /**
   * True if this replica is one of hundreds that dial `replica`; false by default. This replica then lets other callers
   * go first, and waits up to two minutes for its handshake instead of five seconds. An address at which a handshake
   * has failed is left alone for up to a minute. The other replica should have `hasManyPeers`, which makes room for all
   * its peers to wait. While any peer waits, the other replica's requests to low-priority peers without a session fail
   * at once.
   */
  readonly waitsItsTurn?: (replica: ReplicaId) => boolean;
  /**
   * The factor for the pauses after failed connection attempts; 1 by default. Raise it if hundreds of replicas dial the
   * same peers. The longest pause is two seconds times the factor, or times its square after a handshake that the peer
   * did not finish, and at most a minute. Every second attempt then goes to the address that has last worked.
   */
  readonly backoffFactor?: () => number;
  /**
   * True for a replica whose messages should all take the TLS session; by default they take datagrams. For rare
   * messages, that is cheaper than probing the UDP path as well. A leader that sends its heartbeats as datagrams still
   * gets datagrams.
   */
  readonly prefersSession?: (replica: ReplicaId) => boolean;
  /**
   * Decides whether the certificate belongs to the replica that the other side claims to be. Called for each new
   * session and by `reauthenticate`.
   */
  readonly authenticate: (certificate: X509Certificate, claimed: ReplicaId) => boolean;
  /**
   * Decides whether a session with an authentic replica at this address may open now; by default it may. After `false`
   * the replica learns nothing about this one, and both sides try again. Anonymous callers are not affected.
   */
  readonly mayConnect?: (replica: ReplicaId, address: string) => boolean;
  /**
   * Decides whether this replica acts on what an authentic replica says; by default it does. After `false` its Raft
   * `messages` are dropped, or its `refusals` no longer count as proof of a removal or a rollback. Requests still work.
   * `content` is the message or the refusal. It is left out for a refusal that proves neither.
   */
  readonly heeds?: (
    replica: ReplicaId,
    what: 'messages' | 'refusals',
    content?: Message | Refusal,
  ) => boolean;
  /**
   * Answers the requests of members and of anonymous callers. Without it all are refused. The caller sees a rejection as a
   * TransportError `remote`; only members see its message.
   */
  readonly onRequest?: (caller: Caller, payload: Uint8Array) => Promise<Uint8Array>;
  /** Interval between renewals of the datagram keys; default REKEY_MS. */
  readonly rekeyMs?: number;
  /** Called when an authentic peer reports that it does not accept this replica as a member. */
  readonly onDisowned?: (by: ReplicaId) => void;
  /** Called when this replica has refused an authentic peer, because that peer's disk was rolled back. */
  readonly onPeerRolledBack?: (replica: ReplicaId) => void;
  /** Called when a new session with a replica is ready for requests, as after each restart of that replica. */
  readonly onSession?: (replica: ReplicaId) => void;
  /** Called when the last session with a replica has ended. */
  readonly onSessionEnd?: (replica: ReplicaId) => void;
  readonly log?: TransportLog;
}

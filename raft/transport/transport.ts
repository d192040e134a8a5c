/**
 * The network as RaftNode needs it. Messages may be lost, duplicated and reordered, but never forged: `from` is always
 * the authenticated sender.
 */
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import type { DiskPosition, PeerPositions } from '../storage/storage.ts';
import type { RolledBackError } from './errors.ts';

export interface Transport extends AsyncDisposable {
  /** Sends a message or drops it. Never throws, never blocks, and never queues without limit. */
  send(message: Message): void;
  /** Receives messages. Set by RaftNode before it starts. */
  onMessage: (message: Message) => void;
  /** Called when a new connection to `peer` is open. Set by RaftNode before it starts. */
  onReachable: (peer: ReplicaId) => void;
  /**
   * Returns the position of this replica's disk, which peers compare with what they know. Set by RaftNode before it
   * starts.
   */
  position: () => DiskPosition;
  /** Restores the peers' disk positions that `onSeen` reported in an earlier run. Called by RaftNode before it starts. */
  recall(seen: PeerPositions): void;
  /**
   * Saves the highest known disk positions of the peers. Called at most once a second. Set by RaftNode before it
   * starts.
   */
  onSeen: (seen: PeerPositions) => void;
  /**
   * Called when a peer has proven that this replica's disk has lost writes. The replica must stop. Set by RaftNode
   * before it starts.
   */
  onRolledBack: (error: RolledBackError) => void;
  close(): Promise<void>;
}

/** The address of a replica. */
export interface Endpoint {
  readonly host: string;
  readonly port: number;
}

export function isSameEndpoint(a: Endpoint, b: Endpoint): boolean {
  return a.host === b.host && a.port === b.port;
}

/** Counters of the bytes sent and received over either datagrams or streams, without the headers of lower layers. */
export class Traffic {
  sentBytes = 0;
  receivedBytes = 0;
}

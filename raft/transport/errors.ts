/** Errors of the transport: a request to a peer failed, or a peer proved that our disk has lost writes. */
import type { ReplicaId } from '../core/types.ts';
import type { DiskPosition } from '../storage/storage.ts';
import { describeRollback } from './rollback-detection.ts';

/**
 * Why a connection or a request failed:
 * - `unreachable`: nothing was sent, because there is no session or the peer is unreachable or overloaded.
 * - `closed`: the session ended before the answer. The request may have been carried out.
 * - `timeout`: the caller's signal ended the wait. The request may have been carried out.
 * - `remote`: the other side reported an error.
 * - `untrusted`: the other side is not the expected one. Nothing was sent.
 */
export type TransportErrorCode = 'unreachable' | 'closed' | 'timeout' | 'remote' | 'untrusted';

export class TransportError extends Error {
  override readonly name = 'TransportError';
  readonly code: TransportErrorCode;

  constructor(code: TransportErrorCode, message: string, options?: ErrorOptions) {
    super(message, options);
    this.code = code;
  }
}

/** A peer that has refused this replica, and its IP address. */
export interface Witness {
  readonly replica: ReplicaId;
  readonly address: string;
}

/**
 * Reports that this replica's disk has lost writes: a peer has seen a later `DiskPosition` than the disk has now. The
 * replica must never vote or acknowledge entries again.
 */
export class RolledBackError extends Error {
  override readonly name = 'RolledBackError';
  readonly position: DiskPosition;
  readonly seen: DiskPosition;
  /** The peer that has seen the later position, if the transport knows it. */
  readonly witness?: Witness | undefined;

  constructor(replica: ReplicaId, position: DiskPosition, seen: DiskPosition, witness?: Witness) {
    super(describeRollback(replica, position, seen));
    this.position = position;
    this.seen = seen;
    this.witness = witness;
  }
}

/** The messages between a test and a member: one JSON document a line, over the member's stdin and stdout. */

import type { TestNode } from '../samples/certificates.ts';
import type { KeyValueOp, KeyValueResult } from './key-value-model.ts';

/** The members' deliberate mistakes, which show that the tests would catch them. */
export type Mistake =
  /** Any member answers reads from its own state, without asking the leader. */
  | 'stale-reads'
  /** Writes are answered when they are proposed, not when they are applied. */
  | 'early-answers';

export interface MemberConfig {
  readonly id: number;
  readonly directory: string;
  readonly tls: TestNode;
  /** All present and future members. */
  readonly peers: readonly PeerConfig[];
  /** The voters in the first log entry. Empty for a member that joins later. */
  readonly voters: readonly number[];
  readonly mistake: Mistake | null;
}

export interface PeerConfig {
  readonly id: number;
  readonly host: string;
  readonly port: number;
  readonly publicKey: string;
}

export type Request =
  | { readonly kind: 'operate'; readonly op: KeyValueOp }
  | { readonly kind: 'state' }
  /** Changes the membership only if it is still `from`, so that a late request cannot bring back a removed member. */
  | { readonly kind: 'configure'; readonly from: Membership; readonly to: Membership }
  | { readonly kind: 'transfer'; readonly target: number };

export interface Membership {
  readonly voters: readonly number[];
  readonly learners: readonly number[];
}

export interface Numbered<T> {
  readonly number: number;
  readonly body: T;
}

/** The answer to `operate`. `refused`: the operation never takes effect. `lost`: its outcome is unknown. */
export type Answer =
  | { readonly kind: 'done'; readonly result: KeyValueResult }
  | { readonly kind: 'refused'; readonly leader: number | null }
  | { readonly kind: 'lost' };

export interface MemberState {
  readonly role: string;
  readonly term: number;
  readonly leader: number | null;
  readonly applied: number;
  readonly last: number;
  readonly voters: readonly number[];
  readonly learners: readonly number[];
  /** True unless the configuration is joint. */
  readonly isSettled: boolean;
  readonly digest: string;
  /** The number of writes to this member's database. */
  readonly writes: number;
  /** The highest `writes` of each peer that this member knows, by the peer's id. */
  readonly seenWrites: Readonly<Record<number, number>>;
}

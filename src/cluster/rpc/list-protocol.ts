/** The request `lists` and its response. docs/internals/design.md describes the exchange. */
import { randomBytes } from 'node:crypto';
import type { ReplicaId } from '../../../raft/index.ts';
import { DNS_TTL_SECONDS } from '../../config/domain.ts';
import { MEMBERS_MAX } from '../../config/limits.ts';
import {
  boolean,
  flag,
  integer,
  list,
  nullable,
  type ObjectOf,
  openObject,
  optional,
  type Parsed,
  text,
} from '../../lib/text/strict-json.ts';
import { type HostList, listChanges } from '../state/containers/host-list.ts';
import { nodeId } from '../state/members/node-id.ts';

/**
 * The random id of one run of an agent, from its start to its exit. Its counters start again with each run.
 */
const run = text(/^[\w-]{0,64}$/);
const digest = text(/^[\w-]{22}$/);

/** The random part of a run's id. It is short, because every learner receives the id of every host. */
const RUN_BYTES = 8;

/** A new id for a run. It ends with the agent's DNS TTL, without which 2.0.0 holds an address for four seconds longer. */
export function newRun(): string {
  return `${randomBytes(RUN_BYTES).toString('base64url')}${DNS_TTL_SECONDS}`;
}

const VERSION = {
  /** The run of the list's owner, and the number of the version within that run. */
  run,
  sequence: integer(0),
  /** A log index at which the owner saw that the log's copy of its list equals this version; null until then. */
  settledAt: nullable(integer(0)),
  /** True if the sender has the list from another voter, and not from its owner. */
  isRelayed: boolean,
};

/** A version of a host's list, which an agent offers for as long as it is in contact with the owner. */
export interface Offer extends ObjectOf<typeof VERSION> {
  readonly list: HostList;
}

const sentOffer = openObject({
  ...VERSION,
  digest,
  /**
   * How to build the list from the one with the digest `base`. Left out if the receiver may already have the
   * list.
   */
  patch: optional(openObject({ base: digest, changes: listChanges })),
});
export type SentOffer = Parsed<typeof sentOffer>;

/** A change of what is offered for one host. An offer of null withdraws the earlier offer. */
const update = openObject({ nodeId, offer: nullable(sentOffer) });
export type Update = Parsed<typeof update>;

export const listVersion = openObject({ run, sequence: integer(0) });
export type ListVersion = Parsed<typeof listVersion>;

const referenceText = text(/^\d{1,16} [\w-]{0,64} \d{1,16}$/);

/**
 * Parses a reference: the owner's replica id, `run` and `sequence`. A reference is sent in place of a full offer if
 * the receiver's log already has the list.
 */
function reference(value: unknown): string {
  const parsed = referenceText(value);
  VERSION.sequence(Number(parsed.slice(parsed.lastIndexOf(' '))));
  return parsed;
}

export function encodeReference(owner: ReplicaId, { run, sequence }: ListVersion): string {
  return `${owner} ${run} ${sequence}`;
}

export function decodeReference(reference: string): ListVersion & { readonly owner: ReplicaId } {
  const [owner, run = '', sequence] = reference.split(' ');
  return { owner: Number(owner) as ReplicaId, run, sequence: Number(sequence) };
}

export const LISTS_REQUEST = {
  /** The `run` and `revision` of the last response. */
  run,
  since: integer(0),
  /** True for the lists of all hosts, and false for only that of the responder. */
  all: boolean,
  /** The hosts whose list the sender could not build, and needs whole. */
  missing: list(nodeId, MEMBERS_MAX),
  /** The present version of the sender's own list. */
  own: optional(listVersion),
  /**
   * The index of the sender's log, set in all requests of a learner. A learner accepts references for the lists that
   * the log had by this index, and needs no update if only `isRelayed` has changed.
   */
  logIndex: optional(integer(0)),
  /** Asks to leave out the references, because the sender gets them from another voter. */
  standby: flag,
};
export type ListsRequest = ObjectOf<typeof LISTS_REQUEST>;

export const LISTS_PAGE = {
  run,
  revision: integer(0),
  updates: list(update, MEMBERS_MAX),
  references: optional(list(reference, MEMBERS_MAX)),
  /** Set if references are left out, as requested. */
  standby: flag,
};
export type ListsPage = ObjectOf<typeof LISTS_PAGE>;

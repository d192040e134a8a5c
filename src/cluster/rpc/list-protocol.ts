/** The request `lists` and its response. docs/internals/container-lists.md describes the exchange. */
import { MEMBERS_MAX } from '../../config/limits.ts';
import {
  boolean,
  integer,
  list,
  nullable,
  type ObjectOf,
  openObject,
  optional,
  type Parsed,
  text,
} from '../../lib/strict-json.ts';
import { type HostList, listChanges } from '../state/containers/host-list.ts';
import { nodeId } from '../state/members/node-id.ts';

/** Identifies one run of an agent. Its counters start again with each run. */
const run = text(/^[\w-]{0,64}$/);
const digest = text(/^[\w-]{22}$/);

const VERSION = {
  /** The run of the list's owner, and the number of the version within that run. */
  run,
  sequence: integer(0),
  /** A log index at which the owner has seen the log equal this list; null until then. */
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
  /** How to build the list from the one with the digest `base`. Left out if the receiver may have it. */
  patch: optional(openObject({ base: digest, changes: listChanges })),
});
export type SentOffer = Parsed<typeof sentOffer>;

/** An offer of null withdraws the earlier one. */
const update = openObject({ nodeId, offer: nullable(sentOffer) });
export type Update = Parsed<typeof update>;

export const listVersion = openObject({ run, sequence: integer(0) });
export type ListVersion = Parsed<typeof listVersion>;

export const LISTS_REQUEST = {
  /** The `run` and `revision` of the last response. */
  run,
  since: integer(0),
  /** True for the lists of all hosts, and false for only that of the responder. */
  all: boolean,
  /** The hosts whose list the sender could not build, and needs whole. */
  missing: list(nodeId, MEMBERS_MAX),
  /** The present version of the sender's own list. Version 0.4.0 leaves it out, and ignores it. */
  own: optional(listVersion),
};
export type ListsRequest = ObjectOf<typeof LISTS_REQUEST>;

export const LISTS_PAGE = { run, revision: integer(0), updates: list(update, MEMBERS_MAX) };
export type ListsPage = ObjectOf<typeof LISTS_PAGE>;

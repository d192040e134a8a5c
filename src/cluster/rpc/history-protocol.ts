/** The fields of the `history` request, by which two hosts compare their committed histories, and of its response. */
import { NAME_PATTERN, TOKENS_MAX } from '../../config/limits.ts';
import {
  boolean,
  flag,
  integer,
  ip,
  list,
  type ObjectOf,
  oneOf,
  openObject,
  optional,
  type Parsed,
  text,
} from '../../lib/text/strict-json.ts';
import { INVENTORY_ITEMS_MAX } from '../state/inventory.ts';
import { port } from '../state/members/member.ts';
import { tokenId } from '../state/members/token.ts';

const digest = text(/^[0-9a-f]{16}$/);
/**
 * Parsers for the names of settings. These appear in reports, so they cannot hold quotes or control
 * characters.
 */
const label = text(/^[\w .:/-]{1,128}$/);
const labels = text(/^[\w .:/,-]{0,1024}$/);

/** How far a replica's history reaches, and the digest of the resulting state. */
const historyPosition = openObject({
  term: integer(0),
  isLeader: boolean,
  isOnlyVoter: boolean,
  lastIndex: integer(0),
  /** The log index of the last applied command. The state is the same at every index from there to `appliedIndex`. */
  stateIndex: integer(0),
  appliedIndex: integer(0),
  digest,
});
export type HistoryPosition = Parsed<typeof historyPosition>;

/** What one of two hosts with different histories says of itself. */
const historySide = openObject({
  isLearner: boolean,
  isOnlyVoter: boolean,
  /** True if this host's history has a leader without the other host. */
  leads: boolean,
  listsOther: boolean,
  endpoint: optional(openObject({ ip, port })),
});
export type HistorySide = Parsed<typeof historySide>;

const tokenIds = list(tokenId, TOKENS_MAX);
const tokenLists = openObject({ valid: tokenIds, revoked: tokenIds });
export type TokenLists = Parsed<typeof tokenLists>;

export const HISTORY_REQUEST = {
  wantsInventory: flag,
  /** Reports that the histories differ: the sender's name, and what only the sender or only the receiver has. */
  divergence: optional(
    openObject({
      name: text(NAME_PATTERN),
      ofSender: labels,
      ofReceiver: labels,
      side: optional(historySide),
      tokens: optional(tokenLists),
    }),
  ),
};
export type HistoryQuery = ObjectOf<typeof HISTORY_REQUEST>;

export const HISTORY_RESPONSE = {
  position: historyPosition,
  /**
   * The status of the requester's replica in the responder's state. `replaced`: its host has joined again, under a
   * later replica id.
   */
  sender: oneOf('member', 'replaced', 'unknown'),
  inventory: optional(list(openObject({ label, digest }), INVENTORY_ITEMS_MAX)),
  /** The responder's description of itself, and its tokens. Both are sent only with the inventory. */
  side: optional(historySide),
  tokens: optional(tokenLists),
};

/**
 * Finds the settings that other hosts would lose if one host's state is kept, by the same comparison as for
 * `history-diverged`. Pure.
 */
import type { Loss } from '../../api/problems/losses.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { TokenLists } from '../rpc/history-protocol.ts';
import type { AnswerOf } from '../rpc/rpc.ts';
import { type InventoryItem, inventoryOf, lostItems } from '../state/inventory.ts';
import type { ClusterState } from '../state/state.ts';
import { lostRevocations, tokenListsOf } from './revocations.ts';

/** The parts of a host's cluster state whose loss a user would notice. */
export interface Contents {
  readonly inventory: readonly InventoryItem[];
  /** The valid and the revoked tokens; undefined if the host has not sent them. */
  readonly tokens: TokenLists | undefined;
}

export interface NamedContents extends Contents {
  readonly name: string;
}

/**
 * Matches the labels that `inventoryOf` creates. Any other label is replaced, because a learner could put
 * misleading advice into it.
 */
const KNOWN_LABEL = /^(?:the configuration|(?:network|port|member|lease|reservation|service address) \S+)$/;
const UNKNOWN_LABEL = 'an unknown setting';

export function contentsOf(state: ClusterState): Contents {
  return { inventory: inventoryOf(state), tokens: tokenListsOf(state) };
}

/**
 * The contents in a `history` response; null if the host has not responded, or has not sent its inventory.
 */
export function contentsIn(response: AnswerOf<'history'> | undefined): Contents | null {
  if (response?.inventory === undefined) return null;
  const inventory = response.inventory.map((item) =>
    KNOWN_LABEL.test(item.label) ? item : { ...item, label: UNKNOWN_LABEL },
  );
  return { inventory, tokens: response.tokens };
}

/**
 * What `others` lose if the state `kept` replaces theirs. Hosts that would lose the same share one entry, and
 * those that would lose nothing have none.
 */
export function lossesOf(kept: Contents, others: readonly NamedContents[]): readonly Loss[] {
  const found = others
    .map((other) => ({ name: other.name, changes: changesOf(other, kept) }))
    .filter(({ changes }) => Object.values(changes).some((kind) => kind.length > 0))
    .sort((a, b) => (a.name < b.name ? -1 : 1));

  const groups = groupBy(found, ({ changes }) => JSON.stringify(changes));
  return [...groups.values()].map((same) => ({ hosts: same.map(({ name }) => name), ...same[0].changes }));
}

function changesOf(other: Contents, kept: Contents): Omit<Loss, 'hosts'> {
  const labels = new Set(other.inventory.map(({ label }) => label));
  return {
    items: [...new Set(lostItems(kept.inventory, other.inventory))],
    revoked: lostRevocations(kept.tokens, other.tokens),
    removed: kept.inventory.map(({ label }) => label).filter((label) => !labels.has(label)),
  };
}

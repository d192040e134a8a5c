/** Compares the tokens of two states. Pure. */
import type { TokenLists } from '../rpc/history-protocol.ts';
import { checkToken } from '../state/members/token.ts';
import type { ClusterState } from '../state/state.ts';

export function tokenListsOf({ tokens, time }: ClusterState): TokenLists {
  const all = [...tokens.values()];
  return {
    valid: all.filter((token) => checkToken(token, time).ok).map(({ id }) => id),
    revoked: all.filter(({ revoked }) => revoked).map(({ id }) => id),
  };
}

/** The tokens that would admit hosts again if the state `kept` replaced `discarded`. */
export function lostRevocations(
  kept: TokenLists | undefined,
  discarded: TokenLists | undefined,
): readonly string[] {
  return discarded?.revoked.filter((id) => kept?.valid.includes(id)) ?? [];
}

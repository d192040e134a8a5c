/** What a name with a dot means when it is not certain who has sent the query. Pure. */
import type { Sender } from '../senders/attribution.ts';
import { addressesOf } from './directory.ts';
import { type Client, type Meaning, UNLISTED_CLIENT } from './lookup.ts';

/**
 * The meaning that is right for everybody who may be the sender; `disputed` if there is none, and `retry` if the sender
 * will be known when the client repeats its query. `forwarded` lists the containers whose queries Docker may forward.
 */
export function agreedMeaning(
  sender: Sender,
  forwarded: () => readonly Client[],
  meaningFor: (client: Client) => Meaning,
): Meaning | 'disputed' | 'retry' {
  const forHost = meaningFor(UNLISTED_CLIENT);
  const onNamed = (clients: readonly Client[]): readonly Meaning[] =>
    clients.filter(({ networks }) => networks.length > 0).map(meaningFor);
  if (sender.kind === 'host') {
    const differs = (meaning: Meaning): boolean => keyOf(meaning) !== '' && keyOf(meaning) !== keyOf(forHost);
    return sender.isUnsure && onNamed(forwarded()).some(differs) ? 'retry' : forHost;
  }
  const clients = sender.kind === 'pending' ? forwarded() : sender.clients;
  // The shared network's names with a dot are the same for all that see them.
  if (sender.kind !== 'container' && onNamed(clients).length === 0) return forHost;
  const meanings = clients.map(meaningFor);
  if (sender.kind !== 'container' && keyOf(forHost) !== '') meanings.push(forHost);
  return new Set(meanings.map(keyOf)).size > 1 ? 'disputed' : (meanings[0] ?? null);
}

function keyOf(meaning: Meaning): string {
  return (meaning ?? []).flatMap(addressesOf).join();
}

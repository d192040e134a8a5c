/** The containers that one discovery socket lists, and the events between two such lists. Pure. */
import { isDeepStrictEqual } from 'node:util';
import type { NamedNetwork } from '../../cluster/state/networks/named-network.ts';
import type { Container } from './documents.ts';

export interface Listing {
  readonly network: NamedNetwork;
  readonly byId: ReadonlyMap<string, Container>;
}

export interface Change {
  /** Docker's name for the event, such as `die` or `health_status: healthy`. */
  readonly action: string;
  readonly container: Container;
}

export function listingOf(network: NamedNetwork, containers: readonly Container[]): Listing {
  return { network, byId: new Map(containers.map((each) => [each.id, each])) };
}

/**
 * Finds a container by id, name, or unique id prefix. If replicas on several hosts share the name, returns the
 * first.
 */
export function findContainer({ byId }: Listing, key: string): Container | undefined {
  if (byId.has(key)) return byId.get(key);
  const containers = [...byId.values()];
  const named = containers.find(({ name }) => name === key);
  if (named !== undefined) return named;
  const candidates = containers.filter(({ id }) => id.startsWith(key));
  return candidates.length === 1 ? candidates[0] : undefined;
}

/**
 * The events between two listings. The containers that have gone come first, because others may have their
 * addresses now.
 */
export function changesBetween(before: Listing, after: Listing): readonly Change[] {
  const changes: Change[] = [];
  for (const container of before.byId.values()) {
    if (!after.byId.has(container.id)) changes.push({ action: 'die', container });
  }
  for (const container of after.byId.values()) {
    const action = actionOf(before.byId.get(container.id), container);
    if (action !== null) changes.push({ action, container });
  }
  return changes;
}

function actionOf(before: Container | undefined, after: Container): string | null {
  if (before === after) return null;
  if (before === undefined) return 'start';
  if (after.health !== null && after.health !== before.health) return `health_status: ${after.health}`;
  return isDeepStrictEqual(before, after) ? null : 'start';
}

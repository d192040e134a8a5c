/** Finds the owners of shared network namespaces, as from `network_mode: service:vpn`. Pure. */
import type { ListedContainer } from './containers.ts';

const FULL_ID_LENGTH = 64;
/** How many references are followed. Renamed containers can form a cycle. */
const CHAIN_LENGTH_MAX = 32;

/** Replaces each `networkOwner` by the full id of the container at the end of its chain of references. */
export function resolveNetworkOwners(containers: readonly ListedContainer[]): readonly ListedContainer[] {
  const byId = new Map(containers.map((each) => [each.id, each]));
  const byName = new Map(containers.map((each) => [each.name, each]));

  /** The container that a reference names. Like Docker, tries the id, the name, then the start of exactly one id. */
  function find(reference: string): ListedContainer | undefined {
    const exact = byId.get(reference) ?? byName.get(reference.replace(/^\//, ''));
    if (exact !== undefined || reference.length >= FULL_ID_LENGTH) return exact;
    const candidates = containers.filter(({ id }) => id.startsWith(reference));
    return candidates.length === 1 ? candidates[0] : undefined;
  }

  return containers.map((container) => {
    let reference = container.networkOwner;
    for (let step = 0; reference !== null && step < CHAIN_LENGTH_MAX; step++) {
      const owner = find(reference);
      if (owner === undefined) break;
      if (owner.networkOwner === null) return { ...container, networkOwner: owner.id };
      reference = owner.networkOwner;
    }
    return container;
  });
}

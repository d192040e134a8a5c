/**
 * Short forms of the replicated state, by which two hosts compare their copies: a digest, which tells whether they differ,
 * and an inventory, which tells users how. Hosts of different versions compare them, so their inputs must not change. Pure.
 */
import { hash } from 'node:crypto';
import { mappingText } from '../../config/ports.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { canonicalJson } from '../../lib/text/strict-json.ts';
import { leaseKey } from './leases/lease.ts';
import { isRemoved } from './networks/named-network.ts';
import type { ClusterState } from './state.ts';

export const INVENTORY_ITEMS_MAX = 16_384;
const DIGEST_LENGTH = 16;

/** Something that a recovery keeps, such as `network shop`, with a digest of its settings. */
export interface InventoryItem {
  readonly label: string;
  readonly digest: string;
}

export function digestOf(value: unknown): string {
  return hash('sha256', canonicalJson(value)).slice(0, DIGEST_LENGTH);
}

/** The cached digest of a record. A command replaces few records, so the digests of all others are reused. */
const recordDigest = cached<object, string>(digestOf);
const tableDigest = cached((table: ReadonlyMap<string, object>): string =>
  digestOf([...table].map(([key, record]) => key + recordDigest(record))),
);

/** A digest of the state. It is equal on all replicas that have applied the same commands. */
export const stateDigest = cached((state: ClusterState): string => {
  const tables = [
    state.members,
    state.leases,
    state.tokens,
    state.names,
    state.labels,
    state.identities,
    state.publications,
  ];
  const records = [state.config, state.networks, state.serviceAddresses, state.ports, state.ca];
  return digestOf({
    index: state.index,
    time: state.time,
    featureLevel: state.featureLevel,
    nextReplicaId: state.nextReplicaId,
    reservations: [...state.reservations],
    tables: tables.map(tableDigest),
    records: records.map(recordDigest),
  });
});

/**
 * The settings in a state that a user would miss if they were lost. Leaves out tokens, which no recovery
 * keeps, and what the hosts announce again by themselves.
 */
export const inventoryOf = cached((state: ClusterState): readonly InventoryItem[] => {
  const item = (label: string, settings: unknown): InventoryItem => ({ label, digest: digestOf(settings) });
  const networks = state.networks.filter((network) => !isRemoved(network));
  const items = [
    item('the configuration', state.config),
    ...networks.map((network) => item(`network ${network.name}`, network)),
    ...state.ports.map((port) => item(`port ${mappingText(port)}`, port)),
    ...[...state.members.values()].map(({ name, nodeId, wantsVoter, drained }) =>
      item(`member ${name}`, { nodeId, wantsVoter, drained }),
    ),
    ...[...state.leases.values()].map((lease) => item(`lease ${leaseKey(lease)}`, lease.nodeId)),
    ...[...state.reservations].map(([subnet, nodeId]) => item(`reservation ${subnet}`, nodeId)),
    ...state.serviceAddresses.map(({ address, name }) => item(`service address ${address}`, name)),
  ];
  return items.slice(0, INVENTORY_ITEMS_MAX);
});

/** What is lost if the state with the inventory `kept` replaces the one with `discarded`. */
export function lostItems(
  kept: readonly InventoryItem[],
  discarded: readonly InventoryItem[],
): readonly string[] {
  const keptDigests = new Map(kept.map(({ label, digest }) => [label, digest]));
  return discarded
    .filter(({ label, digest }) => keptDigests.get(label) !== digest)
    .map(({ label }) => (keptDigests.has(label) ? `the other version of ${label}` : label));
}

/**
 * Container identities: which container has which address on the networks with a policy. Unlike DNS names,
 * these records cover every running container, also one that is hidden, and those of a host with DNS turned
 * off. Pure.
 */
import {
  ALLOW_ENTRIES_MAX,
  HOST_IDENTITIES_BYTES_MAX,
  IDENTITIES_BYTES_MAX,
} from '../../../config/limits.ts';
import { hasPolicy, IDENTITY_NAME, labelEntry } from '../../../config/restrictions.ts';
import { cidrContains } from '../../../lib/net/cidr.ts';
import { compareIp } from '../../../lib/net/ip.ts';
import {
  array,
  canonical,
  ip,
  list,
  nullable,
  type ObjectOf,
  object,
  optional,
  type Parsed,
  text,
} from '../../../lib/text/strict-json.ts';
import type { NodeId } from '../members/node-id.ts';
import { type NetworkSlices, sliceOf } from '../networks/named-network.ts';
import { recordDigest, sizeOf } from './digest.ts';

const name = text(IDENTITY_NAME);

export const containerIdentity = object({
  /** The container's address. It also identifies the network, because no two ranges overlap. */
  address: ip,
  name,
  /** The container's Compose project and service. A container of `compose run` has those of its service. */
  project: nullable(name),
  service: nullable(name),
  /**
   * The entries of the container's label `io.tsflannel.allow-from`; empty if the label is invalid, left out
   * if there is none.
   */
  allowFrom: optional(list(canonical('entry', labelEntry), ALLOW_ENTRIES_MAX)),
});
export type ContainerIdentity = Parsed<typeof containerIdentity>;
export const containerIdentities = array(containerIdentity);

export const IDENTITY_CHANGES = {
  /** The identities that are new or have changed. */
  identities: containerIdentities,
  /** The addresses that no container has any more. */
  gone: array(ip),
};
export type IdentityChanges = ObjectOf<typeof IDENTITY_CHANGES>;

type Identities = readonly ContainerIdentity[];

export function identityChanges(before: Identities, after: Identities): IdentityChanges {
  const known = new Set(before.map(recordDigest));
  const kept = new Set(after.map(({ address }) => address));
  return {
    identities: after.filter((identity) => !known.has(recordDigest(identity))),
    gone: before.map(({ address }) => address).filter((address) => !kept.has(address)),
  };
}

export function hasIdentityChanges({ identities, gone }: IdentityChanges): boolean {
  return identities.length > 0 || gone.length > 0;
}

export function applyIdentityChanges(before: Identities, changes: IdentityChanges): Identities {
  if (!hasIdentityChanges(changes)) return before;
  const byAddress = new Map(before.map((identity) => [identity.address, identity]));
  for (const address of changes.gone) byAddress.delete(address);
  for (const identity of changes.identities) byAddress.set(identity.address, identity);
  return inAddressOrder([...byAddress.values()]);
}

export function inAddressOrder(identities: Identities): Identities {
  return identities.toSorted((a, b) => compareIp(a.address, b.address));
}

/**
 * The identities with an address in the host's slice of a network with a policy. Returns the same array if
 * all qualify.
 */
export function allowedIdentities(state: NetworkSlices, host: NodeId, identities: Identities): Identities {
  if (identities.length === 0) return identities;
  const slot = state.slots.get(host);
  if (slot === undefined) return [];
  const slices = state.networks.filter(hasPolicy).flatMap(({ range }) => sliceOf(range, slot) ?? []);
  const allowed = identities.filter(({ address }) => slices.some((slice) => cidrContains(slice, address)));
  return allowed.length === identities.length ? identities : allowed;
}

/** The most bytes of JSON that a host's identities may take, given what the other hosts' identities already use. */
export function identityRoom(all: ReadonlyMap<NodeId, Identities>, host: NodeId): number {
  let usedByOthers = 0;
  for (const [other, identities] of all) if (other !== host) usedByOthers += sizeOf(identities);
  return Math.min(HOST_IDENTITIES_BYTES_MAX, IDENTITIES_BYTES_MAX - usedByOthers);
}

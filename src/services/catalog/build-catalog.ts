/** Builds the catalog of all hosts' containers and services. A missing input does not delay the rest. Pure. */

import { EMPTY_LIST, type HostList, loggedList } from '../../cluster/state/containers/host-list.ts';
import { identityRoom } from '../../cluster/state/containers/identities.ts';
import { roomFor } from '../../cluster/state/containers/shared-labels.ts';
import type { Member } from '../../cluster/state/members/member.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { HOST_LABELS_BYTES_MAX } from '../../config/limits.ts';
import type { PortRange } from '../../config/ports.ts';
import { NONE, reuse } from '../../lib/collections/immutable.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { Catalog, CatalogHost, CatalogSettings } from './catalog.ts';
import { hostAddresses, withoutShadowed } from './hosts.ts';
import type { Liveness } from './liveness/liveness.ts';
import { localIdentities } from './local/identities.ts';
import type { LocalContainer } from './local/local-container.ts';
import { ownedNamesOf } from './local/owned-names.ts';
import { published } from './local/published.ts';
import { localPublications } from './local/published-ports.ts';
import { chooseShared, lacksLabels, type Sharing, stillRunning } from './local/shared-groups.ts';
import { hostNames } from './name-grammar.ts';
import { servicesOf } from './services.ts';
import { withheld, withoutAddresses } from './withheld.ts';

export interface CatalogInputs {
  readonly nodeId: NodeId;
  readonly isCaughtUp: boolean;
  readonly settings: CatalogSettings;
  /** The last state of the log; null if none has been read. */
  readonly state: ClusterState | null;
  /** The container lists received directly from other hosts. For a host without one, the list in the Raft log is used. */
  readonly lists: ReadonlyMap<NodeId, HostList>;
  /** The liveness of the hosts. A host without an entry is up. */
  readonly liveness: ReadonlyMap<NodeId, Liveness>;
  readonly outdated?: ReadonlySet<NodeId>;
  /** The ranges of other hosts that a local bridge still uses. */
  readonly shadowed?: readonly Cidr[];
  readonly local: readonly LocalContainer[] | null;
  /** The published ports that the firewall does not forward to their container. */
  readonly undelivered?: readonly PortRange[];
  /** The addresses of local containers that are about to open to the other hosts. */
  readonly closed?: ReadonlySet<Ip>;
  /** The addresses of local containers that are not bound to their ports yet. */
  readonly unbound?: ReadonlySet<Ip>;
}

/** Builds the catalog. Returns `previous` itself if nothing has changed. */
export function buildCatalog(inputs: CatalogInputs, previous?: Catalog): Catalog {
  const { state, isCaughtUp, settings, local } = inputs;
  const announced = announcedHosts(inputs);
  const sharing = sharingOf(inputs, previous);
  const hostsBefore = new Map(previous?.hosts.map((host) => [host.nodeId, host]));
  const others = announced.filter(({ isOwn }) => !isOwn);
  const wholeBefore = previous?.own ? hostsBefore.get(inputs.nodeId) : undefined;
  const whole = local && ownList(inputs, local, others, sharing, wholeBefore);
  // Only other hosts wait for an address to be bound and open. This host's clients reach a container at once.
  const own = whole && reuseList(previous?.own ?? undefined, forOtherHosts(whole, inputs, others));
  const ownFields = { ...whole, ...localPreference(local ?? NONE) };

  const hosts = reuse(
    previous?.hosts,
    announced.map((host) =>
      reuse(hostsBefore.get(host.nodeId), host.isOwn ? { ...host, ...ownFields } : host),
    ),
  );
  const services = servicesOf(state?.serviceAddresses ?? [], hosts, previous);
  const knowsCluster = state !== null;
  return reuse(previous, { knowsCluster, isCaughtUp, settings, local, own, sharing, hosts, services });
}

function localPreference(local: readonly LocalContainer[]): Pick<CatalogHost, 'preferringLocal'> {
  const labelled = local.filter(({ prefersLocal }) => prefersLocal);
  return labelled.length === 0 ? {} : { preferringLocal: labelled.flatMap(({ addresses }) => addresses) };
}

/** The members with the lists that they have announced. */
function announcedHosts(inputs: CatalogInputs): readonly CatalogHost[] {
  const { nodeId: ownId, state, lists, liveness, outdated, shadowed = NONE } = inputs;
  if (state === null) {
    const unnamed = { memberName: '', names: NONE, addresses: NONE };
    return [{ nodeId: ownId, ...unnamed, isOwn: true, liveness: 'up', isDrained: false, ...EMPTY_LIST }];
  }
  const describe = (member: Member): CatalogHost => ({
    nodeId: member.nodeId,
    memberName: member.name,
    names: hostNames(member.name),
    addresses: hostAddresses(state, member),
    isOwn: member.nodeId === ownId,
    liveness: liveness.get(member.nodeId) ?? 'up',
    ...(outdated?.has(member.nodeId) && { isOutdated: true }),
    isDrained: member.drained === true,
    ...withoutShadowed(lists.get(member.nodeId) ?? loggedList(state, member.nodeId), shadowed),
  });
  return [...state.members.values()].map(describe);
}

function sharingOf({ nodeId, state, settings, local }: CatalogInputs, previous?: Catalog): Sharing | null {
  const networks = settings.sharingNetworks;
  const before = previous?.sharing ?? null;
  // Wait until all labels are read: a list that omits some containers would make proxies drop their routes.
  if (local === null || lacksLabels(local, networks)) return null;
  const roomBytes = state === null ? HOST_LABELS_BYTES_MAX : roomFor(state.labels, nodeId);
  const isUnchanged =
    local === previous?.local && settings === previous.settings && roomBytes === before?.roomBytes;
  return isUnchanged ? before : chooseShared(local, networks, roomBytes, before?.groups ?? NONE);
}

function ownList(
  { nodeId, state, settings, undelivered = NONE }: CatalogInputs,
  local: readonly LocalContainer[],
  others: readonly CatalogHost[],
  sharing: Sharing | null,
  previous: HostList | undefined,
): HostList {
  const before = previous ?? loggedList(state, nodeId);
  const groups = sharing?.groups ?? stillRunning(before.groups, local);
  const roomBytes = identityRoom(state?.identities ?? new Map(), nodeId);
  const identities = localIdentities(local, settings.networks.named, roomBytes, before.identities);
  const publications = localPublications({ nodeId, ports: settings.ports?.list ?? NONE, local, undelivered });
  const networks = settings.networks.named.map(({ id }) => id);
  const names = settings.hasDns && {
    containers: published(local),
    ownedNames: ownedNamesOf(before.ownedNames, local, others, networks),
  };
  return reuseList(previous, { ...EMPTY_LIST, ...names, groups, identities, publications });
}

function forOtherHosts(
  whole: HostList,
  { closed = new Set(), unbound = new Set() }: CatalogInputs,
  others: readonly CatalogHost[],
): HostList {
  return withheld(withoutAddresses(whole, unbound), closed, others);
}

function reuseList(before: HostList | undefined, list: HostList): HostList {
  return reuse(before, {
    containers: reuse(before?.containers, list.containers),
    ownedNames: reuse(before?.ownedNames, list.ownedNames),
    groups: reuse(before?.groups, list.groups),
    identities: reuse(before?.identities, list.identities),
    publications: reuse(before?.publications, list.publications),
  });
}

/**
 * Chooses what proxies see of this host's containers. A fault in one container never keeps another from being
 * shared. Pure.
 */
import type { FactsOf } from '../../../api/problems/catalogue.ts';
import { sizeOf } from '../../../cluster/state/containers/digest.ts';
import { groupKey, withContainers } from '../../../cluster/state/containers/label-changes.ts';
import {
  fitsContainer,
  hasPrefix,
  type LabelGroup,
  type SharedContainer,
  selectLabels,
  sharedContainer,
} from '../../../cluster/state/containers/shared-labels.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { SHARED_PORTS_MAX, SIDECARS_MAX } from '../../../config/limits.ts';
import { cached, reuse } from '../../../lib/collections/immutable.ts';
import { accepts } from '../../../lib/text/strict-json.ts';
import type { LocalContainer } from './local-container.ts';

export type SharingNetwork = Pick<NamedNetwork, 'id' | 'shareLabels'>;
type Cause = FactsOf<'labels-not-shared'>['cause'];

export interface Omission {
  readonly name: string;
  readonly cause: Cause;
}

export interface Sharing {
  readonly groups: readonly LabelGroup[];
  /** The running containers that proxies do not see, although a user would expect it. */
  readonly leftOut: readonly Omission[];
  /**
   * The size limit for which `groups` were chosen: the bytes of JSON that this host's groups may take in the Raft
   * log.
   */
  readonly roomBytes: number;
}

/** One container on one network. */
interface Entry {
  readonly common: Omit<LabelGroup, 'containers'>;
  readonly container: SharedContainer;
  /** The bytes that the entry adds to the list's JSON if it starts a new group, and if it joins an existing group. */
  readonly firstBytes: number;
  readonly furtherBytes: number;
}

/**
 * Whether some container's labels have not been read. Containers that were inspected before any network
 * shared labels lack them until Docker is read again.
 */
export function lacksLabels(local: readonly LocalContainer[], networks: readonly SharingNetwork[]): boolean {
  const wasReadWithout = ({ listing: { details } }: LocalContainer): boolean =>
    details !== null && details.labels === undefined;
  return networks.length > 0 && local.some(wasReadWithout);
}

/** Earlier groups without the containers that have left their address since, which may be another container's by now. */
export function stillRunning(
  groups: readonly LabelGroup[],
  local: readonly LocalContainer[],
): readonly LabelGroup[] {
  const byId = new Map(local.map((container) => [container.id, container.listing]));
  return groups.flatMap((group) =>
    withContainers(group, ({ id, address }) => {
      const listing = byId.get(id);
      return listing?.isServing === true && listing.addresses.get(group.network) === address;
    }),
  );
}

/**
 * Chooses the containers and labels to share, within `roomBytes`. A group that equals one in `before` is
 * returned as that object.
 */
export function chooseShared(
  local: readonly LocalContainer[],
  networks: readonly SharingNetwork[],
  roomBytes: number,
  before: readonly LabelGroup[],
): Sharing {
  const list = new GroupList(roomBytes);
  const leftOut: Omission[] = [];
  const entriesOf = entriesOn(networks);
  // Start with the oldest container (Docker lists the newest first), so that a new one cannot displace an older one.
  for (const container of local.toReversed()) {
    for (const entry of entriesOf(container)) {
      const cause = typeof entry === 'string' ? entry : list.add(entry, container.listing.isSidecar);
      if (cause !== null) leftOut.push({ name: container.name, cause });
    }
  }
  const groupsBefore = new Map(before.map((group) => [groupKey(group), group]));
  const groups = [...list.groups].map(([key, group]) => reuse(groupsBefore.get(key), group));
  return { groups, leftOut, roomBytes };
}

class GroupList {
  readonly groups = new Map<string, LabelGroup & { readonly containers: SharedContainer[] }>();
  #freeBytes: number;
  #sidecars = 0;

  constructor(roomBytes: number) {
    this.#freeBytes = roomBytes - '[]'.length;
  }

  /** Adds an entry. Returns why it does not fit; null if it was added. */
  add({ common, container, firstBytes, furtherBytes }: Entry, isSidecar: boolean): Cause | null {
    const group = this.groups.get(groupKey(common));
    const bytes = group === undefined ? firstBytes : furtherBytes;
    if (bytes > this.#freeBytes) return 'too-large';
    if (isSidecar && this.#sidecars >= SIDECARS_MAX) return 'too-many-sidecars';
    this.#freeBytes -= bytes;
    if (isSidecar) this.#sidecars += 1;
    if (group === undefined) this.groups.set(groupKey(common), { ...common, containers: [container] });
    else group.containers.push(container);
    return null;
  }
}

/**
 * A container's entry for each of these networks that it is on, or in place of an entry the reason why it is left
 * out.
 */
const entriesOn = cached((networks: readonly SharingNetwork[]) =>
  cached((local: LocalContainer): readonly (Entry | Cause)[] => {
    if (!local.listing.isServing || local.listing.isTask) return [];
    const attached = networks.filter(({ id }) => local.networks.includes(id));
    if (attached.length > 0) return attached.flatMap((network) => entryOf(local, network) ?? []);
    if (!local.isPublished || !networks.some((network) => asksForProxy(local, network))) return [];
    return [local.listing.usesHostNetwork ? 'host-network' : 'other-network'];
  }),
);

function entryOf(local: LocalContainer, network: SharingNetwork): Entry | Cause | null {
  const { id, name, listing } = local;
  const { details, health } = listing;
  const address = listing.addresses.get(network.id);
  if (!local.isPublished) return asksForProxy(local, network) ? 'hidden' : null;
  if (address === undefined) return asksForProxy(local, network) ? 'no-address' : null;
  const container = { id, name, address, health };
  if (details === null || !accepts(sharedContainer, container)) return 'unreadable';
  if (!details.labels) return 'too-large';
  const common = {
    network: network.id,
    labels: selectLabels(details.labels, network.shareLabels ?? []),
    ports: details.exposedPorts.slice(0, SHARED_PORTS_MAX).sort(),
  };
  if (!fitsContainer(common)) return 'too-large';
  const firstBytes = bytesInList({ ...common, containers: [container] });
  return { common, container, firstBytes, furtherBytes: bytesInList(container) };
}

function bytesInList(item: object): number {
  return sizeOf([item]) - '[]'.length + ','.length;
}

/** Whether a container has labels that a network shares, and none such as `traefik.enable=false`. */
function asksForProxy({ listing }: LocalContainer, { shareLabels = [] }: SharingNetwork): boolean {
  const isDisabled = (prefix: string): boolean => listing.details?.labels?.[`${prefix}.enable`] === 'false';
  return listing.labelPrefixes.some((prefix) => hasPrefix(prefix, shareLabels) && !isDisabled(prefix));
}

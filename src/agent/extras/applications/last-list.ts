/**
 * The last list of containers that a host has reported, and the estimate of its containers while it reports none. Pure.
 */
import {
  type ApplicationHost,
  containerFields,
  FORMER_ADDRESSES_MAX,
  type FormerAddress,
  reportedName,
} from '../../../api/applications.ts';
import { addressesOf } from '../../../api/connections.ts';
import { CONTAINERS_MAX, type HostContainer, REMOVED_MAX } from '../../../cluster/rpc/queries/reports.ts';
import { nameOfKey, networkOfKey, type OwnedNameKey } from '../../../cluster/state/containers/names.ts';
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { integer, list, nullable, openObject, type Parsed } from '../../../lib/text/strict-json.ts';

/** The most DNS names that `namesWithoutContainer` returns for one host. */
const LAST_NAMES_MAX = 128;

export const lastList = openObject({
  /** The version of the host's report. */
  version: reportedName,
  /** When the host last confirmed the list, as Unix time. */
  seenMs: integer(0),
  containers: list(openObject(containerFields), CONTAINERS_MAX + REMOVED_MAX),
  /** The containers that ran when the host was drained; null while it is in service, or if that is not known. */
  ranAtDrain: nullable(list(reportedName, CONTAINERS_MAX + REMOVED_MAX)),
});
export type LastList = Parsed<typeof lastList>;
export type ReportedList = Pick<LastList, 'version' | 'containers'>;

export function nextList(
  before: LastList | undefined,
  reported: ReportedList,
  isJustDrained: boolean,
  nowMs: number,
): LastList {
  const { version } = reported;
  const containers =
    version === before?.version
      ? before.containers
      : withFormerAddresses(reported.containers, before?.containers ?? [], nowMs);
  const ranAtDrain = isJustDrained ? runningNames(containers) : (before?.ranAtDrain ?? null);
  return { version, seenMs: nowMs, containers, ranAtDrain };
}

/** The sorted names of the running containers. A job of `compose run` is meant to end, so it is left out. */
function runningNames(containers: readonly HostContainer[]): readonly string[] {
  return containers
    .filter(({ state, oneOff }) => state === 'running' && !oneOff)
    .map(({ name }) => name)
    .sort();
}

/** Adds the addresses that containers have lost since the list `before`. A host that has rebooted cannot report them itself. */
function withFormerAddresses(
  containers: readonly HostContainer[],
  before: readonly HostContainer[],
  nowMs: number,
): readonly HostContainer[] {
  const byName = new Map(before.map((container) => [container.name, container]));
  return containers.map((container) => {
    const last = byName.get(container.name);
    if (last === undefined) return container;
    const hasEndedSince = container.endedAt !== last.endedAt;
    const until = (hasEndedSince && container.endedAt) || new Date(nowMs).toISOString();
    const held = addressesOf(last).map((address): FormerAddress => ({ address, until }));
    const present = addressesOf(container);
    const lost = [...held, ...(last.formerAddresses ?? [])].filter(
      ({ address }) => !present.includes(address),
    );
    if (lost.length === 0) return container;
    const formerAddresses = lost.slice(0, FORMER_ADDRESSES_MAX);
    if (present.length > 0) return { ...container, formerAddresses };
    const lastAddresses = container.lastAddresses ?? last.lastAddresses ?? addressesOf(last);
    return { ...container, formerAddresses, lastAddresses };
  });
}

/**
 * The best guess at the containers of a host that gives no current list. `announced` comes from its DNS names, which
 * are kept up to date until its agent stops, so it tells what has started or stopped since the `last` list.
 */
export function lastKnownContainers(
  last: readonly HostContainer[],
  announced: readonly HostContainer[],
): readonly HostContainer[] {
  const unmatched = new Map(announced.map((container) => [container.name, container]));
  const updated = last.map((container): HostContainer => {
    // If a container's name has a dot, its first DNS name is a different name, so `isOwnRecord` also compares ids.
    const dnsNames = container.networks.flatMap(({ names }) => names.slice(0, 1));
    const isOwnRecord = (name: string): boolean =>
      name === container.name.toLowerCase() || unmatched.get(name)?.id === container.id;
    const records = dnsNames.filter(isOwnRecord).flatMap((name) => unmatched.get(name) ?? []);
    for (const { name } of records) unmatched.delete(name);
    if (records.length > 0) return asRunning(container, records);
    return dnsNames.length > 0 ? asStopped(container) : container;
  });
  return [...updated, ...unmatched.values()];
}

function asRunning(
  { removed, ...container }: HostContainer,
  records: readonly HostContainer[],
): HostContainer {
  const announced = records.flatMap(({ networks }) => networks);
  const networks = container.networks.map(
    (network) => announced.find(({ name }) => name === network.name) ?? network,
  );
  return {
    ...container,
    state: container.state === 'paused' ? 'paused' : 'running',
    exitCode: null,
    networks,
  };
}

function asStopped({ stopping, ...container }: HostContainer): HostContainer {
  const lastAddresses = addressesOf(container);
  if (lastAddresses.length === 0) return container;
  const networks = container.networks.map((network) => ({ ...network, addresses: [] }));
  const { endedAt: _ofEarlierRun, ...ended } = container;
  return { ...ended, state: 'stopped', health: null, networks, lastAddresses };
}

/** The DNS names that a host still owns on named networks, although none of its known containers has them. */
export function namesWithoutContainer(
  ownedNames: readonly OwnedNameKey[],
  containers: readonly HostContainer[],
  networks: readonly Pick<NamedNetwork, 'id' | 'name'>[],
): NonNullable<ApplicationHost['lastNames']> {
  const known = new Set(
    containers.flatMap((each) => [each.replicaOf, ...each.networks.flatMap(({ names }) => names)]),
  );
  const unknown = ownedNames.filter((key) => !known.has(nameOfKey(key)));
  return unknown
    .flatMap((key) => {
      const network = networks.find(({ id }) => id === networkOfKey(key));
      return network === undefined ? [] : { name: nameOfKey(key), network: network.name };
    })
    .slice(-LAST_NAMES_MAX);
}

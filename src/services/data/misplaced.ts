/** Finds the services with data that run on a host where `spread` has not placed them. Pure. */
import { classifyMount, isAnonymousVolume, type MountFacts } from '../../runtime/containers/data-mounts.ts';
import {
  anonymousSource,
  isAnonymousSource,
  isPlacedHere,
  type PlacementRecord,
  type RecordedService,
} from './placement-record.ts';

/** A project that `spread` has placed, with what runs of it on this host. */
export interface SpreadProject {
  /** The project's name, as a DNS label. */
  readonly project: string;
  readonly record: PlacementRecord;
  /** The keys of the services that run here and belong here. */
  readonly running: readonly string[];
  readonly misplaced: readonly MisplacedContainer[];
}

export interface MisplacedContainer {
  readonly service: string;
  /**
   * The service, placed on another host, that this container duplicates. Its key differs from `service` if the service
   * was renamed.
   */
  readonly original: RecordedService;
}

/**
 * What a host reports of a service: `spread` has placed it there, it is placed and running there, or it runs
 * there without being placed.
 */
export type ServiceState = 'placed' | 'running' | 'misplaced';

/** A service with data that runs in the wrong place, here or on another host. */
export interface SecondCopy {
  readonly project: string;
  readonly service: string;
  /** Whether this host has the copy that `spread` has not placed. */
  readonly isMisplaced: boolean;
  /** The other hosts on which it is known to run. */
  readonly alsoOn: readonly string[];
  readonly placedOn: readonly string[];
  /** Whether another copy is seen running, and the placement recorded on this host does not include both copies. */
  readonly runsTwice: boolean;
}

/** The placed service of which a container is a copy, by name or else by mounts. Undefined if it has no data. */
export function originalOf(
  record: PlacementRecord,
  service: string,
  mounts: readonly MountFacts[],
): RecordedService | undefined {
  const namesake = record.services.find(({ key }) => key === service);
  // Check the container's anonymous volumes too: for a service placed on another host, the record lacks the volumes
  // that only the image declares.
  const hasAnonymousData = mounts.some(
    (mount) => isAnonymousVolume(mount) && classifyMount(mount) === 'data',
  );
  if (namesake !== undefined) return namesake.data.length > 0 || hasAnonymousData ? namesake : undefined;
  const sources = mounts.map((mount) =>
    isAnonymousVolume(mount) ? anonymousSource(mount.target) : mount.source,
  );
  return record.services.find(({ data }) => data.some((source) => sources.includes(source)));
}

export function serviceStates({
  record,
  running,
  misplaced,
}: SpreadProject): readonly (readonly [ServiceState, string])[] {
  const placed = record.services.filter((service) => isPlacedHere(record, service));
  const stateOf = (state: ServiceState, service: RecordedService) =>
    identifiersOf(record, service).map((each) => [state, each] as const);
  return [
    ...misplaced.flatMap(({ original }) => stateOf('misplaced', original)),
    ...placed.filter(({ key }) => running.includes(key)).flatMap((service) => stateOf('running', service)),
    ...placed.filter(({ hasLeft }) => !hasLeft).flatMap((service) => stateOf('placed', service)),
  ];
}

/**
 * The identifiers by which hosts compare a service: its key, and its named volumes and paths. The volumes and paths
 * still match if the service has been renamed on only one of two hosts.
 */
export function identifiersOf(
  { services }: PlacementRecord,
  { key, hosts, data }: RecordedService,
): readonly string[] {
  // Leave out data that a service on other hosts also uses, such as one in an inactive profile: it does not identify
  // this service.
  const apart = services
    .filter((other) => other.hosts.join() !== hosts.join())
    .flatMap((other) => other.data);
  const named = data.filter((source) => !isAnonymousSource(source) && !apart.includes(source));
  return named.length === 0 ? [key] : [key, `data:${named.toSorted().join(':')}`];
}

/**
 * The services of a project that run in the wrong place. `hostsWith` names the other hosts that report a
 * state of one of the project's services.
 */
export function secondCopies(
  { project, record, running, misplaced }: SpreadProject,
  hostsWith: (state: ServiceState, service: RecordedService) => readonly string[],
): readonly SecondCopy[] {
  const copies = misplaced.map(({ service, original }): SecondCopy => {
    const alsoOn = [...hostsWith('running', original), ...hostsWith('misplaced', original)];
    return {
      project,
      service,
      alsoOn,
      isMisplaced: true,
      placedOn: original.hosts,
      runsTwice: alsoOn.length > 0,
    };
  });
  for (const service of record.services.filter((each) => running.includes(each.key))) {
    const { key, hosts, data } = service;
    // If two hosts ran different `spread` commands, each may have placed the service on itself, and `up` starts it on
    // both.
    const rivals = data.length > 0 ? hostsWith('placed', service) : [];
    const alsoOn = [
      ...hostsWith('misplaced', service),
      ...hostsWith('running', service).filter((host) => rivals.includes(host)),
    ];
    if (alsoOn.length > 0 || rivals.length > 0)
      copies.push({
        project,
        service: key,
        isMisplaced: false,
        alsoOn,
        placedOn: [...new Set([...hosts, ...rivals])],
        runsTwice: alsoOn.some((host) => !hosts.includes(host)),
      });
  }
  return copies;
}

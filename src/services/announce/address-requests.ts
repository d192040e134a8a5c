/**
 * Chooses the services for which this host requests addresses. An assigned address stays reserved for at least a day,
 * after which it is reusable if unused. So stopped containers must leave enough addresses for running ones. Pure.
 */
import {
  addressesByKey,
  assignAddresses,
  isReusable,
  type ServiceId,
  serviceCapacity,
  serviceKey,
} from '../../cluster/state/networks/service-addresses.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import { SERVICES_MAX } from '../../config/limits.ts';
import { groupBy } from '../../lib/collections/group-by.ts';
import type { CatalogHost } from '../catalog/catalog.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { localServices } from '../catalog/local/published.ts';

/** The numbers of addresses that a network can assign, within its own limit and the cluster's. */
interface Room {
  readonly free: number;
  readonly reusable: number;
}

interface Priority {
  readonly includes: (container: LocalContainer) => boolean;
  /** How many of a network's services that are waiting for an address get one. */
  readonly share: (room: Room, waiting: number) => number;
}

const RUNNING: Priority = {
  includes: ({ isRunning }) => isRunning,
  share: ({ free, reusable }) => free + reusable,
};

const PRIORITIES: readonly Priority[] = [
  RUNNING,
  // A proxy may resolve a service before its container starts. But that start may never come, so such
  // containers take no more than half of the reusable addresses.
  {
    includes: ({ awaitsStart }) => awaitsStart === true,
    share: ({ free, reusable }, waiting) => (waiting <= free + reusable / 2 ? waiting : free),
  },
  // Exited containers get only free addresses. Otherwise their services would take addresses from each other every day.
  { includes: () => true, share: ({ free }) => free },
];

/**
 * The services of these containers that lack an address and can get one, the most urgent first. `hosts` lists the
 * running containers of the whole cluster, whose services are provided for before any stopped container's.
 */
export function addressRequests(
  containers: readonly LocalContainer[],
  before: ClusterState,
  hosts: readonly Pick<CatalogHost, 'containers'>[],
): readonly ServiceId[] {
  const assigned = addressesByKey(before.serviceAddresses);
  const seen = new Set<string>();
  const requests: ServiceId[] = [];
  let state = before;

  for (const priority of PRIORITIES) {
    const { includes, share } = priority;
    const waiting: ServiceId[] = [];
    for (const service of localServices(containers.filter(includes))) {
      const key = serviceKey(service);
      if (!assigned.has(key) && !seen.has(key)) waiting.push(service);
      seen.add(key);
    }
    if (priority !== RUNNING && waiting.length > 0)
      state = { ...state, serviceAddresses: assignAddresses(state, runningServices(hosts)) };

    for (const [network, services] of groupBy(waiting, (service) => service.network)) {
      const chosen = services.slice(0, share(roomOn(state, network), services.length));
      const serviceAddresses = assignAddresses(state, chosen);
      if (serviceAddresses !== state.serviceAddresses) requests.push(...chosen);
      state = { ...state, serviceAddresses };
    }
  }
  return requests.slice(0, SERVICES_MAX);
}

function runningServices(hosts: readonly Pick<CatalogHost, 'containers'>[]): readonly ServiceId[] {
  return hosts
    .flatMap(({ containers }) => containers)
    .flatMap(({ network, service: name }) =>
      network === undefined || name === undefined ? [] : { network, name },
    );
}

function roomOn({ networks, serviceAddresses: all, time }: ClusterState, network: string): Room {
  const range = networks.find(({ id }) => id === network)?.range;
  const capacity = range === undefined ? 0 : serviceCapacity(range);
  const onNetwork = all.filter((each) => each.network === network);
  const free = Math.max(0, Math.min(capacity - onNetwork.length, SERVICES_MAX - all.length));

  // At the cluster's limit, an unused address of any network makes room.
  const competing = onNetwork.length + free < capacity ? all : onNetwork;
  return { free, reusable: competing.filter((each) => isReusable(each, time)).length };
}

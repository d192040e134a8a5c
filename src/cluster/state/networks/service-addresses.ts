/**
 * The stable addresses of services, which are the containers with one value of the label
 * `io.tsflannel.service` on one named network. The addresses come from slice 0, the first subnet of the
 * network's range, which no host gets. Pure.
 */
import { hash } from 'node:crypto';
import { SERVICE_REUSE_MS, SERVICES_MAX } from '../../../config/limits.ts';
import { cached, haveSameItems } from '../../../lib/collections/immutable.ts';
import { EXIT, shortList, type UserError, userError } from '../../../lib/errors.ts';
import { type Cidr, cidrBase, cidrOf, cidrSize } from '../../../lib/net/cidr.ts';
import { type Ip, ipAdd } from '../../../lib/net/ip.ts';
import {
  ip,
  list,
  nullable,
  type ObjectOf,
  object,
  type Parsed,
  text,
} from '../../../lib/text/strict-json.ts';
import { LABEL, type NamedContainer } from '../containers/names.ts';
import { addTime, type ClusterTime, clusterTime } from '../leases/lease.ts';
import { isRemoved, type NamedNetwork, networkId, sliceLength } from './named-network.ts';

export const SERVICE_ID = { network: networkId, name: text(LABEL) };
export type ServiceId = ObjectOf<typeof SERVICE_ID>;
export const serviceIds = list(object(SERVICE_ID), SERVICES_MAX);

const serviceAddress = object({
  ...SERVICE_ID,
  address: ip,
  /** Since when no container of the service has been running; null while one runs. */
  unusedSince: nullable(clusterTime),
});
export type ServiceAddress = Parsed<typeof serviceAddress>;
export const serviceAddresses = list(serviceAddress, SERVICES_MAX);

/** The part of the cluster's state that decides about service addresses. */
interface ServiceState {
  readonly time: ClusterTime;
  readonly networks: readonly NamedNetwork[];
  readonly names: ReadonlyMap<unknown, readonly NamedContainer[]>;
  readonly serviceAddresses: readonly ServiceAddress[];
}

/** The number of addresses at the start of slice 0 that no service gets: the range's base address and its DNS address. */
const RESERVED = 2;

export function serviceKey({ network, name }: ServiceId): string {
  return `${name}.${network}`;
}

const keyOfAddress: (address: ServiceAddress) => string = cached(serviceKey);

/** The addresses by their `serviceKey`. */
export const addressesByKey: (all: readonly ServiceAddress[]) => ReadonlyMap<string, ServiceAddress> = cached(
  (all) => new Map(all.map((each) => [keyOfAddress(each), each])),
);

/** The part of a network's range from which services get their addresses: slice 0. */
export function servicePool(range: Cidr): Cidr {
  return cidrOf(cidrBase(range), sliceLength(range));
}

/** The number of services that a range has room for. The last address is left out, because some programs reject it. */
export function serviceCapacity(range: Cidr): number {
  return Number(cidrSize(servicePool(range))) - RESERVED - 1;
}

/**
 * The list of addresses, with one added for each `wanted` service that has none, as far as there is room.
 * Returns the same array if nothing changes.
 */
export function assignAddresses(
  state: ServiceState,
  wanted: readonly ServiceId[],
): readonly ServiceAddress[] {
  if (wanted.length === 0) return state.serviceAddresses;
  const known = new Set(addressesByKey(state.serviceAddresses).keys());
  let all = state.serviceAddresses;
  for (const { network, name } of wanted) {
    const range = state.networks.find((each) => each.id === network && !isRemoved(each))?.range;
    if (range === undefined || known.has(serviceKey({ network, name }))) continue;
    known.add(serviceKey({ network, name }));
    const others = withRoom(all, network, serviceCapacity(range), state.time);
    if (others === null) continue;
    all = [...others, { network, name, address: freeAddress(others, range, name), unusedSince: state.time }];
  }
  return all;
}

/**
 * The list of addresses with room for one more on a network. If it is full, the address that has been unused for
 * longest is dropped. Null if no address has been unused for long enough.
 */
function withRoom(
  all: readonly ServiceAddress[],
  network: string,
  capacity: number,
  now: ClusterTime,
): readonly ServiceAddress[] | null {
  const onNetwork = all.filter((each) => each.network === network);
  if (onNetwork.length < capacity && all.length < SERVICES_MAX) return all;
  const [oldest] = (onNetwork.length < capacity ? all : onNetwork)
    .filter((each) => isReusable(each, now))
    .sort((a, b) => (a.unusedSince ?? 0) - (b.unusedSince ?? 0));
  return oldest === undefined ? null : all.filter((each) => each !== oldest);
}

/** Whether another service may get this address if none is free. */
export function isReusable({ unusedSince }: ServiceAddress, now: ClusterTime): boolean {
  return unusedSince !== null && addTime(unusedSince, SERVICE_REUSE_MS) <= now;
}

/**
 * A free address for a service. The search starts at a hash of the name, so that after a snapshot is restored, a
 * service that the snapshot lacks usually gets the same address again.
 */
function freeAddress(all: readonly ServiceAddress[], range: Cidr, name: string): Ip {
  const taken = new Set(all.map(({ address }) => address));
  for (let place = hash('sha256', name, 'buffer').readUInt32BE(); ; place++) {
    const address = ipAdd(cidrBase(range), RESERVED + (place % serviceCapacity(range)));
    if (!taken.has(address)) return address;
  }
}

/** Frees a service's address unless a replica runs. Idempotent. */
export function releaseAddress<State extends ServiceState>(
  state: State,
  service: ServiceId,
): UserError | { readonly state: State; readonly result: { readonly kind: 'address-released' } } {
  const assigned = state.serviceAddresses.find((each) => serviceKey(each) === serviceKey(service));
  if (assigned?.unusedSince === null) return serviceInUse(service.name, []);
  const serviceAddresses = state.serviceAddresses.filter((each) => each !== assigned);
  return { state: { ...state, serviceAddresses }, result: { kind: 'address-released' } };
}

export function serviceInUse(name: string, containers: readonly string[]): UserError {
  const which = containers.length === 0 ? '' : `: ${shortList(containers)}`;
  return userError(
    'service-in-use',
    EXIT.conflict,
    `Service ${name} still has containers${which}.`,
    'Remove them first, also stopped ones. If their host is gone, run "tsflannel member rm HOST --yes".',
  );
}

/** After a command, records which services are in use, and forgets those of removed networks. */
export function updateServices<State extends ServiceState>(before: ServiceState, state: State): State {
  const parts = ['names', 'networks', 'serviceAddresses'] as const;
  if (state.serviceAddresses.length === 0 || parts.every((part) => state[part] === before[part]))
    return state;
  const networks = new Set(state.networks.filter((each) => !isRemoved(each)).map(({ id }) => id));
  const used = new Set<string>();
  for (const containers of state.names.values()) for (const key of servicesIn(containers)) used.add(key);
  const updated: ServiceAddress[] = [];
  for (const each of state.serviceAddresses) {
    if (!networks.has(each.network)) continue;
    const unusedSince = used.has(keyOfAddress(each)) ? null : (each.unusedSince ?? state.time);
    updated.push(unusedSince === each.unusedSince ? each : { ...each, unusedSince });
  }
  return haveSameItems(updated, state.serviceAddresses) ? state : { ...state, serviceAddresses: updated };
}

const servicesIn = cached((containers: readonly NamedContainer[]) => {
  const keys = new Set<string>();
  for (const { network, service } of containers)
    if (network !== undefined && service !== undefined) keys.add(serviceKey({ network, name: service }));
  return keys;
});

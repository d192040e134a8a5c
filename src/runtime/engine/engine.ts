/**
 * Reads the version, networks and containers of this host's Docker engine, and changes nothing. Docker limits few of
 * their fields, so each container and network is parsed on its own: one that cannot be read is reported and left out.
 * Each `read` function throws EngineError.
 */

import { existsSync } from 'node:fs';
import { groupBy } from '../../lib/collections/group-by.ts';
import { cached } from '../../lib/collections/immutable.ts';
import { type Cidr, parseCidr } from '../../lib/net/cidr.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { array, boolean, DecodeError, Fields } from '../../lib/text/strict-json.ts';
import { type ListedContainer, parseContainer } from '../containers/containers.ts';
import { resolveNetworkOwners } from '../containers/network-owners.ts';
import { NETWORK_NAME, type RuntimeName } from '../names.ts';
import { runtimeOf } from '../runtimes.ts';
import { type EngineClient, OBJECT_BYTES_MAX } from './engine-client.ts';
import { dictionary, ID, optionalField, word } from './engine-fields.ts';
import type { JsonItem } from './json-items.ts';
import { ListingCache } from './listing-cache.ts';

/** The properties of an engine that stay the same until it reloads its configuration. */
export interface EngineInfo {
  /** The runtime's name; left out for Docker. */
  readonly runtime?: RuntimeName;
  /** The engine's version, such as `20.10.24+dfsg1`: for display, and for behaviour that no probe can detect. */
  readonly version: string;
  /** The version of the API that both sides speak: `1.41`. */
  readonly apiVersion: string;
  readonly firewallBackend: 'iptables' | 'nftables';
  readonly isRootless?: true;
  /** Set if containers run on while the engine is stopped. */
  readonly hasLiveRestore?: true;
  /** The pools from which the engine takes subnets for networks made without one; null for its built-in pools. */
  readonly addressPools: readonly Cidr[] | null;
}

export interface EngineState extends EngineInfo {
  /** The networks, ordered by id. */
  readonly networks: readonly EngineNetwork[];
  /** The names of stopped containers that cannot start, because the network `tsflannel` was removed meanwhile. */
  readonly stranded: readonly string[];
  readonly unreadable: readonly UnreadableObject[];
  /** The names of the containers whose inspection hangs; left out if there are none. */
  readonly stuck?: readonly string[];
}

/** A container or network whose description could not be read. */
export interface UnreadableObject {
  readonly kind: 'container' | 'network';
  /** The object's name, or else its short id. */
  readonly name: string;
  readonly reason: string;
}

export interface EngineNetwork {
  readonly id: string;
  readonly name: string;
  readonly driver: string;
  /** The bridge device; null with another driver than `bridge`. */
  readonly device: string | null;
  /** Set if Docker has created the bridge, but it is not in this process's network namespace. */
  readonly isDeviceMissing?: true;
  readonly subnets: readonly Cidr[];
  /** The gateways of the subnets; left out if the engine names none. */
  readonly gateways?: readonly Ip[];
  readonly ipv6: boolean;
  /** Set for a network without a route to external networks. */
  readonly internal?: true;
  /** The network's options. Like `labels`, they hold only the keys of Docker and of tsflannel. */
  readonly options: Readonly<Record<string, string>>;
  readonly labels: Readonly<Record<string, string>>;
  /** The sorted names of the network's running containers; also of stopped ones if read with `which` = 'all'. */
  readonly containers: readonly string[];
}

const NETWORKS_MAX = 65_536;
const CONTAINERS_MAX = 65_536;
export const BRIDGE_NAME = 'com.docker.network.bridge.name';

export async function readEngineInfo(client: EngineClient): Promise<EngineInfo> {
  const { runtime, version, apiVersion } = client;
  return {
    ...(runtime !== 'Docker' && { runtime }),
    version,
    apiVersion,
    ...(await client.get('/info', parseInfo)),
  };
}

export async function readNetworks(
  client: EngineClient,
  which: 'running' | 'all' = 'running',
): Promise<readonly EngineNetwork[]> {
  return (await readNetworksAndContainers(client, which)).networks;
}

export async function readNetwork(
  client: EngineClient,
  id: string,
): Promise<Omit<EngineNetwork, 'containers'>> {
  const network = await client.get(`/networks/${encodeURIComponent(id)}`, parseNetwork);
  return runtimeOf(client).describeNetwork(network);
}

interface EngineContents extends Pick<EngineState, 'networks' | 'unreadable'> {
  readonly containers: readonly ListedContainer[];
  readonly networkListing: NetworkListing;
}

/** The networks as the engine has listed them. */
export type NetworkListing = Listing<ListedNetwork>;

/**
 * Reads the networks and all containers. `which` says which containers the networks list. An `earlier` listing of the
 * networks is used again, unless it lacks a container's network.
 */
export async function readNetworksAndContainers(
  client: EngineClient,
  which: 'running' | 'all' = 'running',
  earlier?: NetworkListing,
): Promise<EngineContents> {
  const caches = cachesOf(client);
  const containers = await caches.containers.read(containerFrom, (parse) =>
    readContainers(client, '?all=1', parse),
  );
  const namesOn = namesByNetwork(
    containers.objects.filter(({ state }) => which === 'all' || state !== 'stopped'),
  );
  const networks =
    earlier !== undefined && !containers.objects.some(lacksNetworkOf(earlier.objects))
      ? earlier
      : await caches.networks.read(networkFrom, (parse) =>
          readObjects(client, '/networks', 'network', parse, NETWORKS_MAX),
        );
  return {
    networkListing: networks,
    networks: networks.objects
      .map(runtimeOf(client).describeNetwork)
      .map(({ isLocal, ...network }) => ({
        ...network,
        // Only Docker's local networks must have a bridge. Podman creates one only when a network gets its first
        // container, and so does Docker for swarm networks.
        ...(isLocal &&
          client.runtime === 'Docker' &&
          isMissing(network.device) && { isDeviceMissing: true as const }),
        containers: namesOn(network),
      }))
      .sort((a, b) => (a.id < b.id ? -1 : 1)),
    containers: resolveNetworkOwners(containers.objects),
    unreadable: [...containers.unreadable, ...networks.unreadable].sort((a, b) => (a.name < b.name ? -1 : 1)),
  };
}

/** The names of the containers that cannot start because our network was removed while they were stopped. */
export async function readStranded(
  client: EngineClient,
  { networks, containers, unreadable }: Omit<EngineContents, 'networkListing'>,
): Promise<readonly string[]> {
  // Report none if a network is unreadable, because that network would be mistaken for a removed one.
  if (unreadable.some(({ kind }) => kind === 'network')) return [];
  const lacksNetwork = lacksNetworkOf(networks);
  if (!containers.some(lacksNetwork)) return [];
  const filters = JSON.stringify({ network: [NETWORK_NAME], status: ['created', 'exited'] });
  const { objects: stopped } = await readContainers(client, `?all=1&filters=${encodeURIComponent(filters)}`);
  return stopped
    .filter(lacksNetwork)
    .map(({ name }) => name)
    .sort();
}

/** Returns a test for the containers that are on a network other than these. */
function lacksNetworkOf(
  networks: readonly Pick<EngineNetwork, 'id' | 'name'>[],
): (container: ListedContainer) => boolean {
  const known = new Set(networks.flatMap(({ id, name }) => [id, name]));
  return ({ endpoints }) => endpoints.some(({ network }) => !known.has(network));
}

/** The ids of the containers in Podman's state `stopping`, which Docker lacks. */
export async function readStopping(client: EngineClient): Promise<ReadonlySet<string>> {
  const filters = JSON.stringify({ status: ['stopping'] });
  const { objects } = await readContainers(client, `?all=1&filters=${encodeURIComponent(filters)}`);
  return new Set(objects.filter(({ isStopping }) => isStopping).map(({ id }) => id));
}

interface Listing<T> {
  readonly objects: readonly T[];
  readonly unreadable: readonly UnreadableObject[];
}

const containerFrom = (text: string): ListedContainer => parseContainer(JSON.parse(text));
const networkFrom = (text: string): ListedNetwork => parseNetwork(JSON.parse(text));
const cachesOf = cached((_: EngineClient) => ({
  containers: new ListingCache<ListedContainer>(),
  networks: new ListingCache<ListedNetwork>(),
}));

function readContainers(
  client: EngineClient,
  query: string,
  parse = containerFrom,
): Promise<Listing<ListedContainer>> {
  return readObjects(client, `/containers/json${query}`, 'container', parse, CONTAINERS_MAX);
}

async function readObjects<T>(
  client: EngineClient,
  path: string,
  kind: UnreadableObject['kind'],
  parse: (text: string) => T,
  lengthMax: number,
): Promise<Listing<T>> {
  const items = await client.list(path, lengthMax, (item): Listing<T> => {
    try {
      if (item.isCut) throw new DecodeError(`larger than ${OBJECT_BYTES_MAX >> 20} MiB`);
      return { objects: [parse(item.text)], unreadable: [] };
    } catch (error) {
      if (!(error instanceof DecodeError || error instanceof SyntaxError)) throw error;
      const reason = error instanceof DecodeError ? error.message : 'not JSON';
      return { objects: [], unreadable: [{ kind, name: nameIn(item), reason }] };
    }
  });
  return {
    objects: items.flatMap(({ objects }) => objects),
    unreadable: items.flatMap(({ unreadable }) => unreadable),
  };
}

/** Finds the name of an object that cannot be parsed. Docker writes the name and the id before all other fields. */
function nameIn({ text }: JsonItem): string {
  const head = text.slice(0, 4_096);
  const [, name] = /"Names?":\s*\[?\s*"\/?((?:[^"\\]|\\.){1,255})/.exec(head) ?? [];
  const [, id] = /"Id":\s*"(\w{1,12})/.exec(head) ?? [];
  return word(name ?? id ?? '(unnamed)');
}

/**
 * Whether a device is missing from this process's network namespace. Looks in /proc/sys/net, which always shows the
 * reader's namespace, unlike /sys/class/net.
 */
function isMissing(device: string | null): boolean {
  return device !== null && !existsSync(`/proc/sys/net/ipv4/conf/${device}`);
}

/** Returns a function that gives the sorted names of those containers that are on a network. */
function namesByNetwork(
  containers: readonly ListedContainer[],
): (network: Pick<EngineNetwork, 'id' | 'name'>) => readonly string[] {
  const endpoints = containers.flatMap(({ name, endpoints }) =>
    endpoints.map(({ network }) => ({ name, network })),
  );
  const byNetwork = groupBy(endpoints, ({ network }) => network);
  const namesOn = (key: string): readonly string[] => byNetwork.get(key)?.map(({ name }) => name) ?? [];
  return ({ id, name }) => [...new Set([...namesOn(id), ...namesOn(name)])].sort();
}

/** Parses the answer of /info. Unknown fields are ignored, because each version of the engine adds some. */
function parseInfo(value: unknown): Omit<EngineInfo, 'runtime' | 'version' | 'apiVersion'> {
  const fields = new Fields(value);
  const backend = optionalField(fields, 'FirewallBackend', (each) => new Fields(each).get('Driver', word));
  const pool = (each: unknown): Cidr => new Fields(each).get('Base', anyCidr);
  return {
    // Before API 1.49 iptables was the only backend. With firewalld the value is `nftables+firewalld`.
    firewallBackend: backend?.startsWith('nftables') ? 'nftables' : 'iptables',
    ...(optionalField(fields, 'SecurityOptions', array(word))?.includes('name=rootless') && {
      isRootless: true,
    }),
    ...(optionalField(fields, 'LiveRestoreEnabled', boolean) && { hasLiveRestore: true }),
    addressPools: optionalField(fields, 'DefaultAddressPools', array(pool)) ?? null,
  };
}

type ListedNetwork = Omit<EngineNetwork, 'containers'> & { readonly isLocal: boolean };

function parseNetwork(value: unknown): ListedNetwork {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  const driver = fields.get('Driver', word);
  const options = optionalField(fields, 'Options', dictionary) ?? {};
  const ranges = optionalField(fields, 'IPAM', parseIpam) ?? [];
  const gateways = ranges.flatMap(({ gateway }) => gateway ?? []);
  return {
    id,
    name: fields.get('Name', word),
    driver,
    device: driver === 'bridge' ? options[BRIDGE_NAME] || `br-${id.slice(0, 12)}` : null,
    isLocal: optionalField(fields, 'Scope', word) === 'local',
    subnets: ranges.flatMap(({ subnet }) => subnet ?? []),
    ...(gateways.length > 0 && { gateways }),
    ipv6: optionalField(fields, 'EnableIPv6', boolean) ?? false,
    ...(optionalField(fields, 'Internal', boolean) === true && { internal: true }),
    options,
    labels: optionalField(fields, 'Labels', dictionary) ?? {},
  };
}

interface IpamRange {
  readonly subnet: Cidr | undefined;
  readonly gateway: Ip | undefined;
}

function parseIpam(value: unknown): readonly IpamRange[] {
  return optionalField(new Fields(value), 'Config', array(parseIpamRange)) ?? [];
}

function parseIpamRange(value: unknown): IpamRange {
  const fields = new Fields(value);
  return {
    subnet: optionalField(fields, 'Subnet', (each) => (each === '' ? undefined : anyCidr(each))),
    gateway: optionalField(fields, 'Gateway', (each) =>
      typeof each === 'string' ? parseIp(each) : undefined,
    ),
  };
}

function anyCidr(value: unknown): Cidr {
  const cidr = typeof value === 'string' ? parseCidr(value) : undefined;
  if (cidr === undefined) throw new DecodeError('not a CIDR');
  return cidr;
}

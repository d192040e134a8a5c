/**
 * Reads the version, networks and containers of this host's Docker engine, and changes nothing. Docker limits few of
 * their fields, so each container and network is parsed on its own: one that cannot be read is reported and left out.
 * Each `read` function throws EngineError.
 */
import { array, boolean, DecodeError, Fields, type Parser, string, text } from '../config/strict-json.ts';
import { type Cidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';
import { printable } from '../printable.ts';
import { type EngineClient, EngineError, OBJECT_BYTES_MAX } from './engine-client.ts';
import type { JsonItem } from './json-items.ts';
import { NETWORK_NAME } from './names.ts';

/** The properties of an engine that stay the same while it runs. */
export interface EngineInfo {
  /** The engine's version, such as `20.10.24+dfsg1`: for display, and for behaviour that no probe can detect. */
  readonly version: string;
  /** The version of the API that both sides speak: `1.41`. */
  readonly apiVersion: string;
  readonly firewallBackend: 'iptables' | 'nftables';
  /** The pools from which the engine takes subnets for networks made without one; null for its built-in pools. */
  readonly addressPools: readonly Cidr[] | null;
}

export interface EngineState extends EngineInfo {
  /** The networks, ordered by id. */
  readonly networks: readonly EngineNetwork[];
  /** The names of stopped containers that cannot start, because the network `tsflannel` was removed meanwhile. */
  readonly stranded: readonly string[];
  readonly unreadable: readonly UnreadableObject[];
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
  readonly subnets: readonly Cidr[];
  readonly ipv6: boolean;
  /** Options and labels hold only the keys of Docker and of tsflannel. */
  readonly options: Readonly<Record<string, string>>;
  readonly labels: Readonly<Record<string, string>>;
  /** The sorted names of the network's running containers; also of stopped ones if read with `which` = 'all'. */
  readonly containers: readonly string[];
}

export interface EngineContainer {
  readonly id: string;
  readonly name: string;
  /** The container's service in compose.yaml; null if it was not made by compose. */
  readonly service: string | null;
  readonly endpoints: readonly EngineEndpoint[];
}

/** A container on one network. */
interface EngineEndpoint {
  /** The id of the network, or its name where the container was not started yet. */
  readonly network: string;
  readonly addresses: readonly Ip[];
}

const NETWORKS_MAX = 65_536;
const CONTAINERS_MAX = 65_536;
/** Longer names are shortened. No valid DNS name is that long. */
const NAME_LENGTH_MAX = 255;
/** Options and labels with other keys, or with longer values, are of no use here and are not kept. */
const KEPT_KEY: RegExp = /^(com\.docker|io\.tsflannel)\..{1,255}$/;
const KEPT_VALUE_LENGTH_MAX = 4_096;
const BRIDGE_NAME = 'com.docker.network.bridge.name';
const COMPOSE_SERVICE = 'com.docker.compose.service';

export async function readEngineInfo(client: EngineClient): Promise<EngineInfo> {
  const { version, apiVersion } = client;
  return { version, apiVersion, ...(await client.get('/info', parseInfo)) };
}

export async function readNetworks(
  client: EngineClient,
  which: 'running' | 'all' = 'running',
): Promise<readonly EngineNetwork[]> {
  return (await readNetworksAndContainers(client, which)).networks;
}

/** Reads the networks, and the containers with their endpoints on them. */
export async function readNetworksAndContainers(
  client: EngineClient,
  which: 'running' | 'all' = 'running',
): Promise<
  Pick<EngineState, 'networks' | 'unreadable'> & { readonly containers: readonly EngineContainer[] }
> {
  const containers = await readContainers(client, which === 'all' ? '?all=1' : '');
  const networks = await readObjects(client, '/networks', 'network', parseNetwork, NETWORKS_MAX);
  return {
    networks: networks.objects
      .map((network) => ({ ...network, containers: namesOn(network, containers.objects) }))
      .sort((a, b) => (a.id < b.id ? -1 : 1)),
    containers: containers.objects,
    unreadable: [...containers.unreadable, ...networks.unreadable].sort((a, b) => (a.name < b.name ? -1 : 1)),
  };
}

/** The names of the containers that cannot start because our network was removed while they were stopped. */
export async function readStranded(
  client: EngineClient,
  { networks, unreadable }: Pick<EngineState, 'networks' | 'unreadable'>,
): Promise<readonly string[]> {
  // A network that could not be read would count as removed.
  if (unreadable.some(({ kind }) => kind === 'network')) return [];
  const filters = JSON.stringify({ network: [NETWORK_NAME], status: ['created', 'exited'] });
  const { objects: stopped } = await readContainers(client, `?all=1&filters=${encodeURIComponent(filters)}`);
  const known = new Set(networks.flatMap(({ id, name }) => [id, name]));
  return stopped
    .filter(({ endpoints }) => endpoints.some(({ network }) => !known.has(network)))
    .map(({ name }) => name)
    .sort();
}

/**
 * The other names of a container on one network: `--network-alias` and those of compose. The list of containers lacks
 * them. Empty if the container has ended since it was listed.
 */
export async function readAliases(
  client: EngineClient,
  { id }: EngineContainer,
  network: string,
): Promise<readonly string[]> {
  const parse = (value: unknown): readonly string[] => {
    const settings = new Fields(value).get('NetworkSettings', (each) => new Fields(each));
    const endpoints = Object.values(optional(settings, 'Networks', object) ?? {}).map(
      (each) => new Fields(each),
    );
    const endpoint = endpoints.find((each) => optional(each, 'NetworkID', word) === network);
    return endpoint === undefined ? [] : (optional(endpoint, 'Aliases', array(word)) ?? []);
  };
  try {
    // Drops the short container id, which the engine adds as an alias.
    return (await client.get(`/containers/${id}/json`, parse)).filter((alias) => !id.startsWith(alias));
  } catch (error) {
    if (error instanceof EngineError && error.status === 404) return [];
    throw error;
  }
}

interface Listing<T> {
  readonly objects: readonly T[];
  readonly unreadable: readonly UnreadableObject[];
}

function readContainers(client: EngineClient, query: string): Promise<Listing<EngineContainer>> {
  return readObjects(client, `/containers/json${query}`, 'container', parseContainer, CONTAINERS_MAX);
}

async function readObjects<T>(
  client: EngineClient,
  path: string,
  kind: UnreadableObject['kind'],
  parse: Parser<T>,
  lengthMax: number,
): Promise<Listing<T>> {
  const items = await client.list(path, lengthMax, (item): Listing<T> => {
    try {
      if (item.isCut) throw new DecodeError(`larger than ${OBJECT_BYTES_MAX >> 20} MiB`);
      return { objects: [parse(JSON.parse(item.text))], unreadable: [] };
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

function namesOn(
  network: Pick<EngineNetwork, 'id' | 'name'>,
  containers: readonly EngineContainer[],
): readonly string[] {
  return containers
    .filter(({ endpoints }) => endpoints.some((one) => [network.id, network.name].includes(one.network)))
    .map(({ name }) => name)
    .sort();
}

const ID: Parser<string> = text(/^[\x21-\x7e]{1,64}$/);

/** Parses a name or another string that may be shown. Docker allows any character and any length in a network's name. */
function word(value: unknown): string {
  const shown = printable(string(value).slice(0, NAME_LENGTH_MAX + 1));
  const cut = shown.length > NAME_LENGTH_MAX ? `${shown.slice(0, NAME_LENGTH_MAX - 3)}...` : shown;
  // The copy keeps a slice from holding on to a long original, and replaces half a surrogate pair.
  return Buffer.from(cut).toString();
}

/** Parses the answer of /info. Unknown fields are ignored, because each version of the engine adds some. */
function parseInfo(value: unknown): Pick<EngineInfo, 'firewallBackend' | 'addressPools'> {
  const fields = new Fields(value);
  const backend = optional(fields, 'FirewallBackend', (each) => new Fields(each).get('Driver', word));
  const pool = (each: unknown): Cidr => new Fields(each).get('Base', anyCidr);
  return {
    // Before API 1.49 iptables was the only backend. With firewalld the value is `nftables+firewalld`.
    firewallBackend: backend?.startsWith('nftables') ? 'nftables' : 'iptables',
    addressPools: optional(fields, 'DefaultAddressPools', array(pool)) ?? null,
  };
}

function parseNetwork(value: unknown): Omit<EngineNetwork, 'containers'> {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  const driver = fields.get('Driver', word);
  const options = optional(fields, 'Options', dictionary) ?? {};
  return {
    id,
    name: fields.get('Name', word),
    driver,
    device: driver === 'bridge' ? options[BRIDGE_NAME] || `br-${id.slice(0, 12)}` : null,
    subnets: optional(fields, 'IPAM', parseIpam) ?? [],
    ipv6: optional(fields, 'EnableIPv6', boolean) ?? false,
    options,
    labels: optional(fields, 'Labels', dictionary) ?? {},
  };
}

function parseIpam(value: unknown): readonly Cidr[] {
  const subnet = (config: unknown): Cidr | undefined =>
    optional(new Fields(config), 'Subnet', (each) => (each === '' ? undefined : anyCidr(each)));
  const configs = optional(new Fields(value), 'Config', array(subnet)) ?? [];
  return configs.filter((each) => each !== undefined);
}

function parseContainer(value: unknown): EngineContainer {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  // Each `--link` to the container adds a name of the form /linker/alias, which may come before its own.
  const names = optional(fields, 'Names', array(word)) ?? [];
  const name = names.find((each) => each.lastIndexOf('/') <= 0) ?? id.slice(0, 12);
  const service = optional(fields, 'Labels', dictionary)?.[COMPOSE_SERVICE];
  const settings = optional(fields, 'NetworkSettings', (each) => new Fields(each));
  const networks = settings === undefined ? {} : (optional(settings, 'Networks', object) ?? {});
  return {
    id,
    name: name.replace(/^\//, ''),
    service: service === undefined ? null : word(service),
    endpoints: Object.entries(networks).map(([key, each]) => parseEndpoint(key, each)),
  };
}

function parseEndpoint(name: string, value: unknown): EngineEndpoint {
  const fields = new Fields(value);
  // The engine gives an empty string for a missing address.
  const addresses = ['IPAddress', 'GlobalIPv6Address'].map((key) => optional(fields, key, word) ?? '');
  return {
    network: optional(fields, 'NetworkID', word) || word(name),
    addresses: addresses.flatMap((address) => parseIp(address) ?? []),
  };
}

/** Reads a field that engines leave out, or set to null, when it is empty. */
function optional<T>(fields: Fields, key: string, parse: Parser<T>): T | undefined {
  return fields.has(key)
    ? fields.get(key, (value) => (value === null ? undefined : parse(value)))
    : undefined;
}

function anyCidr(value: unknown): Cidr {
  const cidr = typeof value === 'string' ? parseCidr(value) : undefined;
  if (cidr === undefined) throw new DecodeError('not a CIDR');
  return cidr;
}

function object(value: unknown): Readonly<Record<string, unknown>> {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    throw new DecodeError('not an object');
  return Object.fromEntries(Object.entries(value));
}

/** Reads options or labels. Their texts are compared and never shown, so any character is allowed. */
function dictionary(value: unknown): Readonly<Record<string, string>> {
  const isKept = (entry: [string, unknown]): entry is [string, string] =>
    KEPT_KEY.test(entry[0]) && typeof entry[1] === 'string' && entry[1].length <= KEPT_VALUE_LENGTH_MAX;
  return Object.fromEntries(Object.entries(object(value)).filter(isKept));
}

/**
 * Reads the version, networks and containers of this host's Docker engine, and changes nothing. The answers are parsed
 * strictly, because any program may listen at the socket. Each `read` function throws EngineError.
 */
import { boolean, DecodeError, Fields, list, type Parser, text } from '../config/strict-json.ts';
import { type Cidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';
import { type EngineClient, EngineError } from './engine-client.ts';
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
}

export interface EngineNetwork {
  readonly id: string;
  readonly name: string;
  readonly driver: string;
  /** The bridge device; null with another driver than `bridge`. */
  readonly device: string | null;
  readonly subnets: readonly Cidr[];
  readonly ipv6: boolean;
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

const NETWORKS_MAX = 4_096;
const CONTAINERS_MAX = 16_384;
const POOLS_MAX = 256;
const ENTRIES_MAX = 256;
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
): Promise<{ readonly networks: readonly EngineNetwork[]; readonly containers: readonly EngineContainer[] }> {
  const path = `/containers/json${which === 'all' ? '?all=1' : ''}`;
  const containers = await client.get(path, list(parseContainer, CONTAINERS_MAX));
  const networks = await client.get('/networks', list(parseNetwork, NETWORKS_MAX));
  return {
    networks: networks
      .map((network) => ({ ...network, containers: namesOn(network, containers) }))
      .sort((a, b) => (a.id < b.id ? -1 : 1)),
    containers,
  };
}

/** The names of the containers that cannot start because our network was removed while they were stopped. */
export async function readStranded(
  client: EngineClient,
  networks: readonly EngineNetwork[],
): Promise<readonly string[]> {
  const filters = JSON.stringify({ network: [NETWORK_NAME], status: ['created', 'exited'] });
  const path = `/containers/json?all=1&filters=${encodeURIComponent(filters)}`;
  const stopped = await client.get(path, list(parseContainer, CONTAINERS_MAX));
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
    const endpoint = endpoints.find((each) => optional(each, 'NetworkID', WORD) === network);
    return endpoint === undefined ? [] : (optional(endpoint, 'Aliases', list(WORD, ENTRIES_MAX)) ?? []);
  };
  try {
    // Drops the short container id, which the engine adds as an alias.
    return (await client.get(`/containers/${id}/json`, parse)).filter((alias) => !id.startsWith(alias));
  } catch (error) {
    if (error instanceof EngineError && error.status === 404) return [];
    throw error;
  }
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
/** Parses a string that may be printed. Rejects control characters, which a terminal would interpret. */
const WORD: Parser<string> = text(/^\P{Cc}{0,255}$/u);

/** Parses the answer of /info. Unknown fields are ignored, because each version of the engine adds some. */
function parseInfo(value: unknown): Pick<EngineInfo, 'firewallBackend' | 'addressPools'> {
  const fields = new Fields(value);
  const backend = optional(fields, 'FirewallBackend', (each) => new Fields(each).get('Driver', WORD));
  const pool = (each: unknown): Cidr => new Fields(each).get('Base', anyCidr);
  return {
    // Before API 1.49 iptables was the only backend. With firewalld the value is `nftables+firewalld`.
    firewallBackend: backend?.startsWith('nftables') ? 'nftables' : 'iptables',
    addressPools: optional(fields, 'DefaultAddressPools', list(pool, POOLS_MAX)) ?? null,
  };
}

function parseNetwork(value: unknown): Omit<EngineNetwork, 'containers'> {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  const driver = fields.get('Driver', WORD);
  const options = optional(fields, 'Options', dictionary) ?? {};
  return {
    id,
    name: fields.get('Name', WORD),
    driver,
    device: driver === 'bridge' ? (options[BRIDGE_NAME] ?? `br-${id.slice(0, 12)}`) : null,
    subnets: optional(fields, 'IPAM', parseIpam) ?? [],
    ipv6: optional(fields, 'EnableIPv6', boolean) ?? false,
    options,
    labels: optional(fields, 'Labels', dictionary) ?? {},
  };
}

function parseIpam(value: unknown): readonly Cidr[] {
  const subnet = (config: unknown): Cidr | undefined => optional(new Fields(config), 'Subnet', anyCidr);
  const configs = optional(new Fields(value), 'Config', list(subnet, ENTRIES_MAX)) ?? [];
  return configs.filter((each) => each !== undefined);
}

function parseContainer(value: unknown): EngineContainer {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  const [name = id.slice(0, 12)] = optional(fields, 'Names', list(WORD, ENTRIES_MAX)) ?? [];
  const settings = optional(fields, 'NetworkSettings', (each) => new Fields(each));
  const networks = settings === undefined ? {} : (optional(settings, 'Networks', object) ?? {});
  return {
    id,
    name: name.replace(/^\//, ''),
    service: optional(fields, 'Labels', dictionary)?.[COMPOSE_SERVICE] ?? null,
    endpoints: Object.entries(networks).map(([key, each]) => parseEndpoint(key, each)),
  };
}

function parseEndpoint(name: string, value: unknown): EngineEndpoint {
  const fields = new Fields(value);
  // The engine gives an empty string for a missing address.
  const addresses = ['IPAddress', 'GlobalIPv6Address'].map((key) => optional(fields, key, WORD) ?? '');
  return {
    network: fields.get('NetworkID', WORD) || name,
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
  const entries = Object.entries(value);
  if (entries.length > ENTRIES_MAX) throw new DecodeError(`more than ${ENTRIES_MAX} entries`);
  return Object.fromEntries(entries);
}

/** Reads options or labels. Their texts are compared and never shown, so any character is allowed. */
function dictionary(value: unknown): Readonly<Record<string, string>> {
  const isText = (entry: [string, unknown]): entry is [string, string] => typeof entry[1] === 'string';
  return Object.fromEntries(Object.entries(object(value)).filter(isText));
}

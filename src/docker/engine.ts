/**
 * What the Docker engine of this host is, has and runs, as far as it concerns the container network: one plain record,
 * parsed strictly from an engine that may be anybody's. Reads and never changes anything. Null elsewhere means that no
 * engine answers, which is a state and no error.
 */
import { boolean, DecodeError, Fields, list, type Parser, text } from '../config/strict-json.ts';
import { type Cidr, parseCidr } from '../net/cidr.ts';
import { type Ip, parseIp } from '../net/ip.ts';
import type { EngineClient } from './engine-client.ts';
import { NETWORK_NAME } from './names.ts';

export type FirewallBackend = 'iptables' | 'nftables';

export interface EngineFacts {
  /** The engine's version, such as `20.10.24+dfsg1`: for display, and for behaviour that no probe can detect. */
  readonly version: string;
  /** The version of the API that both sides speak: `1.41`. */
  readonly apiVersion: string;
  readonly firewallBackend: FirewallBackend;
  /** The pools from which the engine takes subnets for networks made without one; null for its built-in pools. */
  readonly addressPools: readonly Cidr[] | null;
  /** The networks, ordered by id. */
  readonly networks: readonly EngineNetwork[];
  /** Containers that do not run, and cannot start: their network `tsflannel` was removed meanwhile. */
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
  /** The names of the containers on the network, sorted: those that run, unless all were asked for. */
  readonly containers: readonly string[];
}

const NETWORKS_MAX = 4_096;
const CONTAINERS_MAX = 16_384;
const POOLS_MAX = 256;
const ENTRIES_MAX = 256;
const BRIDGE_NAME = 'com.docker.network.bridge.name';
const COMPOSE_SERVICE = 'com.docker.compose.service';

/** The facts that stay the same while an engine runs, unlike networks and containers. Reading them throws EngineError. */
export type EngineInfo = Pick<EngineFacts, 'version' | 'apiVersion' | 'firewallBackend' | 'addressPools'>;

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

export interface NetworksAndContainers {
  readonly networks: readonly EngineNetwork[];
  readonly containers: readonly EngineContainer[];
}

/** Reads the networks, and the containers as they are known on them. Throws EngineError. */
export async function readNetworksAndContainers(
  client: EngineClient,
  which: 'running' | 'all' = 'running',
): Promise<NetworksAndContainers> {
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

/** The names of the containers that cannot start because our network was removed while they were stopped. Throws
 *  EngineError. */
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
 * The names that a container has on one network beside its own: `--network-alias` and those of compose. No list has them.
 * Throws EngineError.
 */
export async function readAliases(
  client: EngineClient,
  { id }: EngineContainer,
  network: string,
): Promise<readonly string[]> {
  const found = await client.get(`/containers/${id}/json`, (value) => {
    const networks = new Fields(value).get('NetworkSettings', (settings) => new Fields(settings));
    const endpoints = Object.values(optional(networks, 'Networks', object) ?? {}).map(
      (each) => new Fields(each),
    );
    const endpoint = endpoints.find((each) => optional(each, 'NetworkID', WORD) === network);
    return endpoint === undefined ? [] : (optional(endpoint, 'Aliases', list(WORD, ENTRIES_MAX)) ?? []);
  });
  // Drops the short container id, which the engine adds as an alias.
  return found.filter((alias) => !id.startsWith(alias));
}

export interface EngineContainer {
  readonly id: string;
  readonly name: string;
  /** The container's service in compose.yaml; null if it was not made by compose. */
  readonly service: string | null;
  readonly endpoints: readonly EngineEndpoint[];
}

/** A container on one network. */
export interface EngineEndpoint {
  /** The id of the network, or its name where the container was not started yet. */
  readonly network: string;
  readonly addresses: readonly Ip[];
}

function namesOn(
  network: { readonly id: string; readonly name: string },
  containers: readonly EngineContainer[],
): readonly string[] {
  return containers
    .filter(({ endpoints }) => endpoints.some((one) => [network.id, network.name].includes(one.network)))
    .map(({ name }) => name)
    .sort();
}

const ID: Parser<string> = text(/^[\x21-\x7e]{1,64}$/);
/** A text that is shown to people. It has no control characters, which a terminal would obey. */
const WORD: Parser<string> = text(/^\P{Cc}{0,255}$/u);

/** Parses the answer of /info. Unknown fields are ignored, because each version of the engine adds some. */
function parseInfo(value: unknown): Pick<EngineFacts, 'firewallBackend' | 'addressPools'> {
  const fields = new Fields(value);
  return {
    // Before API 1.49 iptables was the only backend. With firewalld the value is `nftables+firewalld`.
    firewallBackend: optional(fields, 'FirewallBackend', parseBackend) ?? 'iptables',
    addressPools: optional(fields, 'DefaultAddressPools', list(parsePool, POOLS_MAX)) ?? null,
  };
}

function parseBackend(value: unknown): FirewallBackend {
  return new Fields(value).get('Driver', WORD).startsWith('nftables') ? 'nftables' : 'iptables';
}

function parsePool(value: unknown): Cidr {
  return new Fields(value).get('Base', anyCidr);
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

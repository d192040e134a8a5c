/** Docker's descriptions of containers: an entry of its list, and the details that only `inspect` has. Pure. */

import { constants } from 'node:os';
import { ALLOW_FROM_LABEL } from '../../config/domain.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { type Mac, parseMac } from '../../lib/net/mac.ts';
import { array, Fields, integer, number, stringMap, unlessMalformed } from '../../lib/text/strict-json.ts';
import { containerLabels, ID, optionalField, plainObject, section, word } from '../engine/engine-fields.ts';
import { DEFAULT_BRIDGE } from '../names.ts';
import { type ContainerSummary, inspectedSummary, listedSummary } from './container-summary.ts';
import { parseDataMount } from './data-mounts.ts';
import { normalisePorts } from './exposed-ports.ts';

export interface ListedContainer {
  readonly id: string;
  readonly name: string;
  /** The container's state. One that is created or waits for its restart counts as stopped. */
  readonly state: 'running' | 'paused' | 'stopped';
  /** Set from its stop signal until it has ended. */
  readonly isStopping?: true;
  /** Only the labels of Docker and of tsflannel, and those that may be misspellings of tsflannel's. */
  readonly labels: Readonly<Record<string, string>>;
  /** The distinct first components of all its label keys, in lower case, such as `traefik`. */
  readonly labelPrefixes: readonly string[];
  /**
   * The full id of the container whose network namespace this one shares; usually null. If that container
   * is gone, this is the reference that Docker has stored.
   */
  readonly networkOwner: string | null;
  readonly endpoints: readonly EngineEndpoint[];
  readonly summary?: ContainerSummary;
}

/** A container on one network. */
export interface EngineEndpoint {
  /** Docker's id of the endpoint. It is new after each start and each `network connect`, even if nothing else is. */
  readonly id?: string;
  /** The id of the network. It is the name if the container was not started yet, or is stopped on the default bridge. */
  readonly network: string;
  /** The name of the network, if `network` is its id. It remains when the network is deleted. */
  readonly networkName?: string;
  /** The endpoint with the highest priority has the default route. Left out if it is 0, as it always is before Docker 28. */
  readonly gatewayPriority?: number;
  readonly addresses: readonly Ip[];
  /** The endpoint's MAC address; left out while the container is stopped. */
  readonly mac?: Mac;
  /** The names from `--network-alias` and from Compose. The list of containers lacks them. */
  readonly aliases: readonly string[];
  /** The values of `--link` on this network, as `name:alias`. The list of containers lacks them. */
  readonly links: readonly string[];
}

export interface EngineContainer extends ListedContainer {
  /** The details from `inspect`; null for a container that was not inspected. */
  readonly details: ContainerDetails | null;
  /** The keys of its allow-from label and of Compose's `labels`, if they count as its image's. */
  readonly inheritedLabels?: readonly string[];
  /** Set if its allow-from label counts as the image's only because nothing tells where it comes from. */
  readonly isImageGone?: true;
  /** Set if Compose's labels are left out, because only its image has set them. */
  readonly hasIgnoredProject?: true;
}

export interface ContainerDetails {
  readonly hostname: string;
  /** False while a health check fails or has not passed yet. */
  readonly isHealthy: boolean;
  /** The container's first process, in Docker's pid namespace; 0 if it is stopped. */
  readonly pid: number;
  /** Distinct ports such as `53/udp`, in ascending order. */
  readonly exposedPorts: readonly string[];
  /** The container's writable data: local named volumes, and directories of its Compose project, written as `./data`. */
  readonly volumes: readonly string[];
  /** The first value of `--volumes-from`; left out without one. */
  readonly volumesFrom?: string;
  /** Set if Podman lists the container with the endpoints of its `networkOwner`, as it does for each member of a pod. */
  readonly isInPod?: true;
  /** All labels, for `--share-labels` and left out without it; null if they are too large to keep. They may hold secrets. */
  readonly labels?: Readonly<Record<string, string>> | null;
  /** The values of `--dns-option`. */
  readonly dnsOptions: readonly string[];
  /** The values of `--dns` and `--dns-search`; left out if there are none. */
  readonly dnsServers?: readonly string[];
  readonly dnsSearch?: readonly string[];
  /** The number of the signal with which `docker stop` begins. */
  readonly stopSignal: number;
}

export const COMPOSE_PROJECT = 'com.docker.compose.project';
/** A network's key in its Compose file. */
export const COMPOSE_NETWORK = 'com.docker.compose.network';
export const COMPOSE_DIRECTORY = 'com.docker.compose.project.working_dir';
const SIGRTMIN = 34;
const SIGRTMAX = 64;
const LABELS_CHARACTERS_MAX = 256 << 10;
const LABEL_PREFIXES_MAX = 64;
/** Matches the first component of a label key, unless it has more than 80 characters, which is too long to be shared. */
const LABEL_PREFIX: RegExp = /^[^.]{1,80}(?=\.|$)/;

/** Parses an entry of /containers/json. Throws DecodeError. */
export function parseContainer(value: unknown): ListedContainer {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  // Each `--link` to the container adds a name of the form /linker/alias, which may come before its own.
  const names = optionalField(fields, 'Names', array(word)) ?? [];
  const name = names.find((each) => each.lastIndexOf('/') <= 0) ?? id.slice(0, 12);
  const labels = optionalField(fields, 'Labels', plainObject) ?? {};
  const status = optionalField(fields, 'State', parseState) ?? { state: 'running' };
  return {
    id,
    name: name.replace(/^\//, ''),
    ...status,
    // Podman 6 gives a stopping container the state `running`.
    ...(optionalField(fields, 'Status', word)?.startsWith('Stopping') && { isStopping: true }),
    // An allow-from label that `containerLabels` drops as too long becomes empty. A missing label would allow more
    // clients.
    labels: { ...(ALLOW_FROM_LABEL in labels && { [ALLOW_FROM_LABEL]: '' }), ...containerLabels(labels) },
    labelPrefixes: prefixesOf(Object.keys(labels)),
    networkOwner: parseNetworkOwner(section(fields, 'HostConfig')),
    endpoints: parseEndpoints(fields, status.state),
    summary: listedSummary(value),
  };
}

/**
 * Parses /containers/ID/json. Its state and endpoints replace those of the list, which Docker 20.10 updates only some time
 * after it has sent the event. Throws DecodeError.
 */
export function parseInspection(
  listed: ListedContainer,
  value: unknown,
  keepsLabels = false,
): EngineContainer {
  const fields = new Fields(value);
  const state = section(fields, 'State');
  const config = section(fields, 'Config');
  const health = optionalField(section(state, 'Health'), 'Status', word);
  const hostConfig = section(fields, 'HostConfig');
  const dnsServers = optionalField(hostConfig, 'Dns', array(word)) ?? [];
  const dnsSearch = optionalField(hostConfig, 'DnsSearch', array(word)) ?? [];
  const [volumesFrom] = optionalField(hostConfig, 'VolumesFrom', array(word)) ?? [];
  const dataMount = (mount: unknown): string | null =>
    parseDataMount(mount, listed.labels[COMPOSE_DIRECTORY]);
  const status = optionalField(state, 'Status', parseState);
  const endpoints = parseEndpoints(fields, status?.state ?? listed.state);
  // Podman names the owner only here, and repeats the owner's endpoints for each container of a pod.
  const networkOwner = listed.networkOwner ?? parseNetworkOwner(hostConfig);
  return {
    ...listed,
    ...status,
    networkOwner,
    endpoints: networkOwner === null ? endpoints : [],
    ...(listed.summary && { summary: inspectedSummary(listed.summary, value) }),
    details: {
      hostname: optionalField(config, 'Hostname', word) ?? '',
      isHealthy: health !== 'starting' && health !== 'unhealthy',
      pid: optionalField(state, 'Pid', integer(0)) ?? 0,
      exposedPorts: normalisePorts(Object.keys(optionalField(config, 'ExposedPorts', plainObject) ?? {})),
      volumes: optionalField(fields, 'Mounts', array(dataMount))?.filter((mount) => mount !== null) ?? [],
      ...(volumesFrom !== undefined && { volumesFrom }),
      ...(networkOwner !== null && endpoints.length > 0 && { isInPod: true }),
      ...(keepsLabels && { labels: allLabels(config) }),
      dnsOptions: optionalField(hostConfig, 'DnsOptions', array(word)) ?? [],
      ...(dnsServers.length > 0 && { dnsServers }),
      ...(dnsSearch.length > 0 && { dnsSearch }),
      stopSignal: signalNumber(optionalField(config, 'StopSignal', stopSignal) || 'SIGTERM'),
    },
  };
}

function parseNetworkOwner(hostConfig: Fields): string | null {
  const networkMode = optionalField(hostConfig, 'NetworkMode', word) ?? '';
  return /^container:(.+)$/.exec(networkMode)?.[1] ?? null;
}

function prefixesOf(keys: readonly string[]): readonly string[] {
  const prefixes = new Set(keys.flatMap((key) => LABEL_PREFIX.exec(key)?.[0].toLowerCase() ?? []));
  return [...prefixes].slice(0, LABEL_PREFIXES_MAX).map(word);
}

function allLabels(config: Fields): Readonly<Record<string, string>> | null {
  const labels = unlessMalformed(() => optionalField(config, 'Labels', stringMap) ?? {});
  return labels && JSON.stringify(labels).length <= LABELS_CHARACTERS_MAX ? labels : null;
}

/** Parses `15`, `TERM`, `SIGTERM` or `SIGRTMIN+3`. Returns 0 for an unknown name. */
export function signalNumber(signal: string): number {
  const name = `SIG${signal.toUpperCase().replace(/^SIG/, '')}`;
  if (name.startsWith('SIGRTMIN')) return SIGRTMIN + Number(name.slice('SIGRTMIN'.length));
  if (name.startsWith('SIGRTMAX')) return SIGRTMAX + Number(name.slice('SIGRTMAX'.length));
  return Number(signal) || (Object.entries(constants.signals).find(([known]) => known === name)?.[1] ?? 0);
}

/** Parses `StopSignal`, which Podman 4 gives as a number. */
function stopSignal(value: unknown): string {
  return typeof value === 'number' ? String(value) : word(value);
}

/** Parses a container's state. Only Podman 4 and 5 have the state `stopping`. */
function parseState(value: unknown): Pick<ListedContainer, 'state' | 'isStopping'> {
  const state = word(value);
  if (state === 'stopping') return { state: 'running', isStopping: true };
  return { state: state === 'running' || state === 'paused' ? state : 'stopped' };
}

function parseEndpoints(container: Fields, state: ListedContainer['state']): readonly EngineEndpoint[] {
  const networks = optionalField(section(container, 'NetworkSettings'), 'Networks', plainObject) ?? {};
  return Object.entries(networks).map(([name, value]) => {
    const fields = new Fields(value);
    // The engine gives an empty string for a missing address.
    const addresses = ['IPAddress', 'GlobalIPv6Address'].map((key) => optionalField(fields, key, word) ?? '');
    // Each start of Docker gives the default bridge a new id, and a stopped container keeps the old one.
    const hasValidId = state !== 'stopped' || name !== DEFAULT_BRIDGE;
    const network = (hasValidId && optionalField(fields, 'NetworkID', word)) || word(name);
    const gatewayPriority = optionalField(fields, 'GwPriority', number) ?? 0;
    const mac = parseMac(optionalField(fields, 'MacAddress', word) ?? '');
    const id = optionalField(fields, 'EndpointID', word);
    return {
      ...(id && { id }),
      network,
      ...(network !== word(name) && { networkName: word(name) }),
      ...(gatewayPriority !== 0 && { gatewayPriority }),
      addresses: addresses.flatMap((address) => parseIp(address) ?? []),
      ...(mac && { mac }),
      aliases: optionalField(fields, 'Aliases', array(word)) ?? [],
      links: optionalField(fields, 'Links', array(word)) ?? [],
    };
  });
}

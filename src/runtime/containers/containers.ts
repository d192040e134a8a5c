/** Docker's descriptions of containers: an entry of its list, and the details that only `inspect` has. Pure. */

import { constants } from 'node:os';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { array, Fields, integer, number, stringMap, unlessMalformed } from '../../lib/strict-json.ts';
import { dictionary, ID, object, optional, section, word } from '../engine/engine-fields.ts';
import { type ContainerSummary, inspectedSummary, listedSummary } from './container-summary.ts';

export interface ListedContainer {
  readonly id: string;
  readonly name: string;
  /** A container that is created or waits for its restart counts as stopped. */
  readonly state: 'running' | 'paused' | 'stopped';
  /** Only the labels of Docker and of tsflannel. */
  readonly labels: Readonly<Record<string, string>>;
  /** The id or name of the container whose network namespace this one shares; usually null. */
  readonly networkOwner: string | null;
  readonly endpoints: readonly EngineEndpoint[];
  readonly summary?: ContainerSummary;
}

/** A container on one network. */
export interface EngineEndpoint {
  /** The id of the network, or its name where the container was not started yet. */
  readonly network: string;
  /** The name of the network, if `network` is its id. It remains when the network is deleted. */
  readonly networkName?: string;
  /** The endpoint with the highest priority has the default route. Left out if it is 0, as it always is before Docker 28. */
  readonly gatewayPriority?: number;
  readonly addresses: readonly Ip[];
  /** The names from `--network-alias` and from Compose. The list of containers lacks them. */
  readonly aliases: readonly string[];
  /** The values of `--link` on this network, as `name:alias`. The list of containers lacks them. */
  readonly links: readonly string[];
}

export interface EngineContainer extends ListedContainer {
  /** Null for a container that was not inspected. */
  readonly details: ContainerDetails | null;
  /** Set from its stop signal until its stop timeout. */
  readonly isStopping?: true;
}

export interface ContainerDetails {
  readonly hostname: string;
  /** False while a health check fails or has not passed yet. */
  readonly isHealthy: boolean;
  /** The container's first process, in Docker's pid namespace; 0 if it is stopped. */
  readonly pid: number;
  /** Such as `53/udp`. */
  readonly exposedPorts: readonly string[];
  /** The named volumes of the driver `local` that it can write to. */
  readonly volumes: readonly string[];
  /** All labels, for `--share-labels` and left out without it; null if they are too large to keep. They may hold secrets. */
  readonly labels?: Readonly<Record<string, string>> | null;
  /** The values of `--dns-option`. */
  readonly dnsOptions: readonly string[];
  /** The number of the signal with which `docker stop` begins, and how long it then waits. */
  readonly stop: { readonly signal: number; readonly timeoutMs: number };
}

export const COMPOSE_PROJECT = 'com.docker.compose.project';
/** Docker's default stop timeout, and the longest that counts: a container may also have none. */
const STOP_SECONDS = 10;
const STOP_SECONDS_MAX = 86_400;
const SIGRTMIN = 34;
const LABELS_CHARACTERS_MAX = 256 << 10;

/** Parses an entry of /containers/json. Throws DecodeError. */
export function parseContainer(value: unknown): ListedContainer {
  const fields = new Fields(value);
  const id = fields.get('Id', ID);
  // Each `--link` to the container adds a name of the form /linker/alias, which may come before its own.
  const names = optional(fields, 'Names', array(word)) ?? [];
  const name = names.find((each) => each.lastIndexOf('/') <= 0) ?? id.slice(0, 12);
  const networkMode = optional(section(fields, 'HostConfig'), 'NetworkMode', word) ?? '';
  return {
    id,
    name: name.replace(/^\//, ''),
    state: optional(fields, 'State', parseState) ?? 'running',
    labels: optional(fields, 'Labels', dictionary) ?? {},
    networkOwner: /^container:(.+)$/.exec(networkMode)?.[1] ?? null,
    endpoints: parseEndpoints(fields),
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
  const [state, config] = [section(fields, 'State'), section(fields, 'Config')];
  const health = optional(section(state, 'Health'), 'Status', word);
  const timeout = optional(config, 'StopTimeout', number) ?? STOP_SECONDS;
  return {
    ...listed,
    state: optional(state, 'Status', parseState) ?? listed.state,
    endpoints: parseEndpoints(fields),
    ...(listed.summary && { summary: inspectedSummary(listed.summary, value) }),
    details: {
      hostname: optional(config, 'Hostname', word) ?? '',
      isHealthy: health !== 'starting' && health !== 'unhealthy',
      pid: optional(state, 'Pid', integer(0)) ?? 0,
      exposedPorts: Object.keys(optional(config, 'ExposedPorts', object) ?? {}),
      volumes: optional(fields, 'Mounts', array(localVolume))?.flat() ?? [],
      ...(keepsLabels && { labels: allLabels(config) }),
      dnsOptions: optional(section(fields, 'HostConfig'), 'DnsOptions', array(word)) ?? [],
      stop: {
        signal: signalNumber(optional(config, 'StopSignal', stopSignal) || 'SIGTERM'),
        timeoutMs: 1000 * (timeout < 0 ? STOP_SECONDS_MAX : Math.min(timeout, STOP_SECONDS_MAX)),
      },
    },
  };
}

function allLabels(config: Fields): Readonly<Record<string, string>> | null {
  const labels = unlessMalformed(() => optional(config, 'Labels', stringMap) ?? {});
  return labels && JSON.stringify(labels).length <= LABELS_CHARACTERS_MAX ? labels : null;
}

/** Parses `15`, `TERM`, `SIGTERM` or `SIGRTMIN+3`. Returns 0 for an unknown name. */
export function signalNumber(signal: string): number {
  const name = `SIG${signal.toUpperCase().replace(/^SIG/, '')}`;
  if (name.startsWith('SIGRTMIN')) return SIGRTMIN + Number(name.slice('SIGRTMIN'.length));
  return Number(signal) || (Object.entries(constants.signals).find(([known]) => known === name)?.[1] ?? 0);
}

/** Nothing for any other mount. The name of an anonymous volume is 64 hexadecimal digits. */
function localVolume(value: unknown): readonly string[] {
  const { Name, Driver, RW } = object(value);
  const isNamed = typeof Name === 'string' && !/^[0-9a-f]{64}$/.test(Name);
  return isNamed && Driver === 'local' && RW === true ? [word(Name)] : [];
}

/** Podman 4 gives a number. */
function stopSignal(value: unknown): string {
  return typeof value === 'number' ? String(value) : word(value);
}

function parseState(value: unknown): ListedContainer['state'] {
  const state = word(value);
  return state === 'running' || state === 'paused' ? state : 'stopped';
}

function parseEndpoints(container: Fields): readonly EngineEndpoint[] {
  const networks = optional(section(container, 'NetworkSettings'), 'Networks', object) ?? {};
  return Object.entries(networks).map(([name, value]) => {
    const fields = new Fields(value);
    // The engine gives an empty string for a missing address.
    const addresses = ['IPAddress', 'GlobalIPv6Address'].map((key) => optional(fields, key, word) ?? '');
    const network = optional(fields, 'NetworkID', word) || word(name);
    const gatewayPriority = optional(fields, 'GwPriority', number) ?? 0;
    return {
      network,
      ...(network !== word(name) && { networkName: word(name) }),
      ...(gatewayPriority !== 0 && { gatewayPriority }),
      addresses: addresses.flatMap((address) => parseIp(address) ?? []),
      aliases: optional(fields, 'Aliases', array(word)) ?? [],
      links: optional(fields, 'Links', array(word)) ?? [],
    };
  });
}

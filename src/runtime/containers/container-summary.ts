/** The facts about a container that are mainly for display. A field that cannot be parsed is left out. Pure. */

import {
  CONTAINER_HEALTHS,
  type Container,
  type PublishedPort,
  startErrorText,
} from '../../api/applications.ts';
import { PORTS_PER_CONTAINER_MAX } from '../../config/limits.ts';
import { array, boolean, Fields, integer, type Parser, unlessMalformed } from '../../lib/text/strict-json.ts';
import { optionalField, section, word } from '../engine/engine-fields.ts';
import { type PortBinding, parseBindings } from './port-bindings.ts';

export interface ContainerSummary {
  readonly image: string | null;
  readonly health: (typeof CONTAINER_HEALTHS)[number] | null;
  readonly exitCode: number | null;
  readonly isRestarting: boolean;
  /** Set for a container that has never been started. */
  readonly isCreated?: true;
  readonly startedAt?: string;
  readonly startError?: string;
  readonly ending?: Pick<Container, 'endedAt' | 'restarts' | 'outOfMemory'>;
  /** The published ports, ordered by the host's port. */
  readonly ports: readonly PublishedPort[];
  /** Set if a port is published on an address other than loopback. */
  readonly isExposed?: true;
  /** Set if a port is published on an IPv6 address other than loopback. */
  readonly isExposedInIpv6?: true;
  /** All ports that are published in IPv4, as ranges; left out if there are none. */
  readonly bindings?: readonly PortBinding[];
}

/** Reads an entry of /containers/json, whose status reads "Up 2 hours (healthy)" or "Exited (137) 5 seconds ago". */
export function listedSummary(value: unknown): ContainerSummary {
  const fields = new Fields(value);
  const state = lenient(fields, 'State', word);
  const status = lenient(fields, 'Status', word) ?? '';
  const [, exitCode] = /^(?:Exited|Restarting) \((-?\d{1,10})\)/.exec(status) ?? [];
  const published = lenient(fields, 'Ports', array(parsePort))?.flat() ?? [];
  // A port is listed once for each address family.
  const ports = new Map(published.map((port) => [`${port.hostPort}/${port.protocol}`, port]));
  const bindings = lenient(new Fields(value), 'Ports', parseBindings) ?? [];
  const exposedOn = lenient(new Fields(value), 'Ports', array(exposedAddress))?.flat() ?? [];
  return {
    ...(bindings.length > 0 && { bindings }),
    image: lenient(fields, 'Image', word) ?? null,
    health: healthOf(/\((?:health: )?(\w+)\)$/.exec(status)?.[1]),
    exitCode: exitCode === undefined ? null : Number(exitCode),
    isRestarting: state === 'restarting',
    ...(state === 'created' && { isCreated: true }),
    ...(exposedOn.length > 0 && { isExposed: true }),
    ...(exposedOn.some((address) => address.includes(':')) && { isExposedInIpv6: true }),
    ports: [...ports.values()]
      .sort((a, b) => a.hostPort - b.hostPort || (a.protocol < b.protocol ? -1 : 1))
      .slice(0, PORTS_PER_CONTAINER_MAX),
  };
}

/** Updates a summary from /containers/ID/json, which is more current than the list. */
export function inspectedSummary(listed: ContainerSummary, value: unknown): ContainerSummary {
  const state = section(new Fields(value), 'State');
  const status = lenient(state, 'Status', word);
  const hasEnded = status === 'exited' || status === 'restarting';
  // `FinishedAt` is in the year 1 for a container that has never exited.
  const endedMs = Date.parse(lenient(state, 'FinishedAt', word) ?? '');
  const startedMs = Date.parse(lenient(state, 'StartedAt', word) ?? '');
  const restarts = lenient(new Fields(value), 'RestartCount', integer(0));
  const outOfMemory = hasEnded && lenient(state, 'OOMKilled', boolean);
  const ending = { ...(restarts && { restarts }), ...(outOfMemory && { outOfMemory }) };
  const startError = (status === 'exited' || status === 'created') && lenient(state, 'Error', startErrorText);
  const { isCreated: _, ...lasting } = listed;
  return {
    ...lasting,
    ...(status === 'created' && { isCreated: true }),
    ...(startError && { startError }),
    ...(startedMs > 0 && { startedAt: new Date(startedMs).toISOString() }),
    ...(endedMs > 0 && { ending: { ...ending, endedAt: new Date(endedMs).toISOString() } }),
    health: healthOf(lenient(section(state, 'Health'), 'Status', word)),
    exitCode: hasEnded ? (lenient(state, 'ExitCode', integer(-(2 ** 31))) ?? null) : null,
    isRestarting: status === 'restarting',
  };
}

function healthOf(text: string | undefined): ContainerSummary['health'] {
  return CONTAINER_HEALTHS.find((health) => health === text) ?? null;
}

/** Parses an entry of `Ports`. Returns nothing for a port that is exposed but not published. */
function parsePort(value: unknown): readonly PublishedPort[] {
  const fields = new Fields(value);
  const port = optionalField(fields, 'PrivatePort', integer(0, 65_535));
  const hostPort = optionalField(fields, 'PublicPort', integer(0, 65_535));
  return port && hostPort ? [{ protocol: optionalField(fields, 'Type', word) ?? 'tcp', port, hostPort }] : [];
}

/** The address on which a port is published; nothing for loopback. */
function exposedAddress(value: unknown): readonly string[] {
  const address = optionalField(new Fields(value), 'IP', word) ?? '';
  return parsePort(value).length > 0 && !/^(127\.|::1$)/.test(address) ? [address] : [];
}

function lenient<T>(fields: Fields, key: string, parse: Parser<T>): T | undefined {
  return unlessMalformed(() => optionalField(fields, key, parse));
}

/**
 * Keeps the containers of one run of an engine up to date. A container is inspected again only when an event or the list
 * shows a change. The loss of an address takes effect with its event, because Docker may give it to another container before
 * the next read.
 */
import { constants } from 'node:os';
import { isDeepStrictEqual } from 'node:util';
import { BRIDGE_PREFIX } from '../../cluster/state/named-network.ts';
import { DecodeError, Fields } from '../../lib/strict-json.ts';
import type { EngineNetwork, UnreadableObject } from '../engine/engine.ts';
import { type EngineClient, EngineError, isAbsent } from '../engine/engine-client.ts';
import { optionalField, section, word } from '../engine/engine-fields.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from '../names.ts';
import {
  COMPOSE_PROJECT,
  type EngineContainer,
  type ListedContainer,
  parseInspection,
  signalNumber,
} from './containers.ts';

/** What the events since the last read say about one container. */
interface Change {
  hasStopped: boolean;
  readonly leftNetworks: Set<string>;
}

interface Inspection {
  readonly listed: ListedContainer;
  readonly container: EngineContainer;
}

/** The most changed containers to remember while the engine does not respond. Beyond that, the list shows the changes. */
const CHANGES_MAX = 65_536;
/** How long a container counts as stopping at least, also with a stop timeout of zero. */
const STOPPING_MS_MIN = 5_000;

export class ContainerTracker {
  readonly #client: EngineClient;
  #containers: readonly EngineContainer[] = [];
  readonly #inspections = new Map<string, Inspection>();
  readonly #changes = new Map<string, Change>();
  /** When the stop timeout of each container that has got its stop signal ends. */
  readonly #stopsByMs = new Map<string, number>();
  #isReadingChanges = false;
  #keepsLabels = false;

  constructor(client: EngineClient) {
    this.#client = client;
  }

  get containers(): readonly EngineContainer[] {
    const isStopping = (id: string): boolean => (this.#stopsByMs.get(id) ?? 0) > performance.now();
    return this.#containers.map((each) => (isStopping(each.id) ? { ...each, isStopping: true } : each));
  }

  /** The time until the next container outlives its stop timeout, and counts as running again; infinite if none is stopping. */
  get nextTimeoutMs(): number {
    const now = performance.now();
    for (const [id, byMs] of this.#stopsByMs) if (byMs <= now) this.#stopsByMs.delete(id);
    return Math.min(...this.#stopsByMs.values()) - now;
  }

  /** True if `containers` reflects every event about a container. */
  get isCurrent(): boolean {
    return this.#changes.size === 0 && !this.#isReadingChanges;
  }

  noteEvent(event: EngineEvent | undefined): void {
    // An event that cannot be read may concern any container.
    if (event === undefined) this.#inspections.clear();
    if (event?.action === 'kill') this.#noteSignal(event.actor, event.signal);
    if (event?.action === 'die') this.#stopsByMs.delete(event.actor);
    if (event?.container == null || this.#changes.size >= CHANGES_MAX) return;
    const change = this.#changes.get(event.container) ?? { hasStopped: false, leftNetworks: new Set() };
    this.#changes.set(event.container, change);
    if (event.action === 'die') change.hasStopped = true;
    else if (event.action === 'disconnect') change.leftNetworks.add(event.actor);
    else return;
    this.#containers = this.#containers.map((each) =>
      each.id === event.container ? changed(each, change) : each,
    );
  }

  /** To be called before the list is requested: it will reflect the events up to now. */
  beginRead(keepsLabels = false): void {
    if (keepsLabels !== this.#keepsLabels) this.#inspections.clear();
    this.#keepsLabels = keepsLabels;
    for (const id of this.#changes.keys()) this.#inspections.delete(id);
    this.#isReadingChanges ||= this.#changes.size > 0;
    this.#changes.clear();
  }

  /**
   * Inspects the listed containers that matter to the container network. Returns those that cannot be inspected: they keep
   * what the list says, and are tried again at the next read. Throws EngineError.
   */
  async finishRead(list: {
    readonly containers: readonly ListedContainer[];
    readonly networks: readonly EngineNetwork[];
  }): Promise<readonly UnreadableObject[]> {
    // A container that has stopped since keeps its names, and tells how it has ended.
    const known = this.#containers.flatMap(({ id, details }) => (details === null ? [] : id));
    const wanted = new Set([...worthInspecting(list.containers, list.networks), ...known]);
    const containers: EngineContainer[] = [];
    const unreadable: UnreadableObject[] = [];
    for (const id of this.#inspections.keys()) if (!wanted.has(id)) this.#inspections.delete(id);
    for (const listed of list.containers) {
      try {
        containers.push(wanted.has(listed.id) ? await this.#inspect(listed) : { ...listed, details: null });
      } catch (error) {
        if (!(error instanceof EngineError) || isAbsent(error)) throw error;
        if (error.status === 404) continue; // removed since it was listed
        containers.push({ ...listed, details: null });
        unreadable.push({
          kind: 'container',
          name: listed.name,
          reason: `cannot inspect it: ${error.message}`,
        });
      }
    }
    this.#containers = containers.map((each) => changed(each, this.#changes.get(each.id)));
    this.#isReadingChanges = false;
    return unreadable;
  }

  /** Other signals, such as the SIGHUP that reloads nginx, do not end a container. */
  #noteSignal(id: string, signal: number): void {
    const { stop } =
      this.#containers.find((each) => each.id === id && each.state !== 'stopped')?.details ?? {};
    if (stop !== undefined && signal > 0 && (signal === stop.signal || signal === constants.signals.SIGKILL))
      this.#stopsByMs.set(id, performance.now() + Math.max(stop.timeoutMs, STOPPING_MS_MIN));
  }

  async #inspect(listed: ListedContainer): Promise<EngineContainer> {
    const known = this.#inspections.get(listed.id);
    if (known !== undefined && isDeepStrictEqual(known.listed, listed)) return known.container;
    const path = `/containers/${listed.id}/json`;
    const container = await this.#client.get(path, (value) =>
      parseInspection(listed, value, this.#keepsLabels),
    );
    this.#inspections.set(listed.id, { listed, container });
    return container;
  }
}

/**
 * The ids of the running containers on a network that may have this host's subnet, of their Compose projects'
 * containers, of all containers on named networks, and of those that share the namespace of any of these.
 */
function worthInspecting(
  containers: readonly ListedContainer[],
  networks: readonly EngineNetwork[],
): ReadonlySet<string> {
  const ours = networks.filter(({ name }) => name === NETWORK_NAME || name === DEFAULT_BRIDGE);
  const keys = new Set(ours.flatMap(({ id, name }) => [id, name]));
  const isAttached = ({ endpoints }: ListedContainer): boolean =>
    endpoints.some(({ network }) => keys.has(network));
  const projects = new Set(
    containers.filter(isAttached).flatMap(({ labels }) => labels[COMPOSE_PROJECT] ?? []),
  );
  const named = new Set(
    networks.filter(({ device }) => device?.startsWith(BRIDGE_PREFIX)).flatMap(({ id, name }) => [id, name]),
  );
  const isWanted = (container: ListedContainer): boolean =>
    container.endpoints.some(({ network }) => named.has(network)) ||
    projects.has(container.labels[COMPOSE_PROJECT] ?? '') ||
    (container.state !== 'stopped' && isAttached(container));
  const wanted = new Set(containers.filter(isWanted).map(({ id }) => id));
  for (const { id, networkOwner } of containers) {
    if (networkOwner !== null && wanted.has(networkOwner)) wanted.add(id);
  }
  return wanted;
}

function changed(container: EngineContainer, change: Change | undefined): EngineContainer {
  if (change === undefined) return container;
  const { hasStopped, leftNetworks } = change;
  return {
    ...container,
    state: hasStopped ? 'stopped' : container.state,
    endpoints: container.endpoints.map((endpoint) =>
      hasStopped || leftNetworks.has(endpoint.network) ? { ...endpoint, addresses: [] } : endpoint,
    ),
  };
}

export interface EngineEvent {
  readonly type: string;
  readonly action: string;
  /** The id of the container or network that the event is about. */
  readonly actor: string;
  /** The actor's name; empty if the event has none. */
  readonly name: string;
  /** The id of the container that is affected; null if there is none. */
  readonly container: string | null;
  /** The signal of a `kill` event; otherwise 0. */
  readonly signal: number;
}

/** Undefined if the event cannot be read. */
export function parseEvent(json: string): EngineEvent | undefined {
  try {
    const fields = new Fields(JSON.parse(json));
    const actorFields = section(fields, 'Actor');
    const actor = optionalField(actorFields, 'ID', word) ?? '';
    const attributes = section(actorFields, 'Attributes');
    const type = fields.get('Type', word);
    const container = (type === 'container' ? actor : optionalField(attributes, 'container', word)) || null;
    const name = optionalField(attributes, 'name', word) ?? '';
    const signal = signalNumber(optionalField(attributes, 'signal', word) ?? '');
    return { type, action: fields.get('Action', word), actor, name, container, signal };
  } catch (error) {
    if (error instanceof DecodeError || error instanceof SyntaxError) return undefined;
    throw error;
  }
}

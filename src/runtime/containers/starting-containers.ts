/**
 * Learns the MACs that a container of the shared network has on private networks before its program starts, which a read of
 * all containers is too slow for. Docker reports each network that it connects, in any order, and starts the program some
 * ten milliseconds after the last. The container is locked then, but the network can be inspected.
 */
import { deadline } from '../../lib/async/deadline.ts';
import { type Mac, parseMac } from '../../lib/net/mac.ts';
import { DecodeError, Fields, parseJsonBytes } from '../../lib/text/strict-json.ts';
import { type EngineClient, EngineError } from '../engine/engine-client.ts';
import type { EngineEvent } from '../engine/engine-event.ts';
import { optionalField, section, word } from '../engine/engine-fields.ts';
import type { EngineEndpoint, ListedContainer } from './containers.ts';

type Endpoint = Pick<EngineEndpoint, 'network' | 'addresses' | 'mac'>;
type Container = Pick<ListedContainer, 'id' | 'state'> & { readonly endpoints: readonly Endpoint[] };

interface Engine {
  readonly client: Pick<EngineClient, 'download'> | null;
  readonly containers: readonly Container[];
}

/** What a network is to the agent, by its id. Containers on an `other` one need no permission. */
export type NetworkRole = (network: string) => 'shared' | 'private' | 'other';

/** A network that a container has joined, with its MAC once that is known. */
interface Joined {
  readonly network: string;
  mac?: Mac | undefined;
}

/** The most containers that start at once. Further ones wait for the read. */
const CONTAINERS_MAX = 1_024;
const NETWORK_BYTES_MAX: number = 4 << 20;
const INSPECTION_MS = 5_000;
const END_OF_RUN: readonly string[] = ['die', 'destroy', 'remove'];

export class StartingContainers {
  readonly #engine: Engine;
  readonly #roleOf: NetworkRole;
  /** By the ids of the container and of the network. An entry lasts until a read has found its endpoint. */
  readonly #joined = new Map<string, Map<string, Joined>>();

  constructor(engine: Engine, roleOf: NetworkRole) {
    this.#engine = engine;
    this.#roleOf = roleOf;
  }

  /** The MACs on private networks of the containers that have just joined a network, and are on the shared one. */
  get macs(): readonly Mac[] {
    return [...this.#joined].flatMap(([id, joined]) => {
      const endpoints = [...this.#readEndpointsOf(id), ...joined.values()];
      const on = (role: ReturnType<NetworkRole>): readonly Joined[] =>
        endpoints.filter(({ network }) => this.#roleOf(network) === role);
      return on('shared').length === 0 ? [] : on('private').flatMap(({ mac }) => mac ?? []);
    });
  }

  /** Applies an event. Resolves to whether `macs` may have changed. */
  async noteEvent({ action, actor, container }: EngineEvent): Promise<boolean> {
    if (container === null) return false;
    if (action === 'connect') return await this.#connect(container, actor);
    if (END_OF_RUN.includes(action)) return this.#joined.delete(container);
    return action === 'disconnect' && this.#forget(container, actor);
  }

  /** Forgets the endpoints that a read has found too, or all of them once the engine has ended. */
  noteRead(): void {
    if (this.#engine.client === null) this.#joined.clear();
    for (const id of this.#joined.keys())
      for (const { network } of this.#readEndpointsOf(id)) this.#forget(id, network);
  }

  #readEndpointsOf(container: string): readonly Endpoint[] {
    const found = this.#engine.containers.find(({ id, state }) => id === container && state !== 'stopped');
    return found?.endpoints.filter(({ addresses }) => addresses.length > 0) ?? [];
  }

  #forget(container: string, network: string): boolean {
    const networks = this.#joined.get(container);
    const wasKnown = networks?.delete(network) ?? false;
    if (networks?.size === 0) this.#joined.delete(container);
    return wasKnown;
  }

  async #connect(container: string, network: string): Promise<boolean> {
    const { client } = this.#engine;
    const role = this.#roleOf(network);
    if (client === null || role === 'other' || this.#joined.size >= CONTAINERS_MAX) return false;
    const joined: Joined = { network };
    this.#joined.getOrInsert(container, new Map()).set(network, joined);
    // Inspect at once, although the shared network may never follow: there is too little time after it.
    if (role === 'private') joined.mac = await inspectMac(client, network, container);
    return true;
  }
}

/**
 * A container's MAC on a network; undefined if that cannot be read. The request has a connection of its own, because an
 * inspection of the locked container may block the shared one. The event has just shown that the engine runs.
 */
async function inspectMac(
  client: Pick<EngineClient, 'download'>,
  network: string,
  container: string,
): Promise<Mac | undefined> {
  try {
    const path = `/networks/${encodeURIComponent(network)}`;
    const bytes = await client.download(path, NETWORK_BYTES_MAX, deadline(INSPECTION_MS));
    const containers = section(new Fields(parseJsonBytes(bytes, NETWORK_BYTES_MAX)), 'Containers');
    return parseMac(optionalField(section(containers, container), 'MacAddress', word) ?? '');
  } catch (error) {
    if (error instanceof EngineError || error instanceof DecodeError) return undefined;
    throw error;
  }
}

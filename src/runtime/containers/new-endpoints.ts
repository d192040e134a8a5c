/**
 * Learns the endpoints of a container on several networks before its program starts, which a read of all containers is too
 * slow for. Docker reports each network that it connects. The container is locked then, but the network can be inspected.
 */
import { deadline } from '../../lib/async/deadline.ts';
import { parseIp } from '../../lib/net/ip.ts';
import { parseMac } from '../../lib/net/mac.ts';
import { DecodeError, Fields, parseJsonBytes } from '../../lib/text/strict-json.ts';
import { type EngineClient, EngineError } from '../engine/engine-client.ts';
import type { EngineEvent } from '../engine/engine-event.ts';
import { optionalField, section, word } from '../engine/engine-fields.ts';
import type { EngineEndpoint, ListedContainer } from './containers.ts';

export type Endpoint = Pick<EngineEndpoint, 'network' | 'addresses' | 'mac'>;
type Container = Pick<ListedContainer, 'id' | 'state'> & { readonly endpoints: readonly Endpoint[] };

interface Engine {
  readonly client: Pick<EngineClient, 'download'> | null;
  readonly containers: readonly Container[];
}

/** A network that a container has joined. */
interface Joined {
  /** Null until the network has been inspected. */
  endpoint: Endpoint | null;
  isRequested: boolean;
}

/** The most containers that start at once. Further ones wait for the read. */
const CONTAINERS_MAX = 1_024;
const NETWORK_BYTES_MAX: number = 4 << 20;
const INSPECTION_MS = 5_000;
const END_OF_RUN: readonly string[] = ['die', 'destroy', 'remove'];

export class NewEndpoints {
  readonly #engine: Engine;
  readonly #isWanted: (network: string) => boolean;
  /** The networks by their ids, for each container's id. */
  readonly #joined = new Map<string, Map<string, Joined>>();

  /** Only containers on a network for which `isWanted` holds are followed. It gets the network's id or name. */
  constructor(engine: Engine, isWanted: (network: string) => boolean) {
    this.#engine = engine;
    this.#isWanted = isWanted;
  }

  /** The endpoints of each running or starting container that has several. */
  get multihomed(): readonly (readonly Endpoint[])[] {
    const byId = new Map(running(this.#engine.containers).map(({ id, endpoints }) => [id, endpoints]));
    for (const [id, networks] of this.#joined) {
      const inspected = networks.values().flatMap(({ endpoint }) => (endpoint === null ? [] : [endpoint]));
      byId.set(id, [...(byId.get(id) ?? []), ...inspected]);
    }
    return [...byId.values()].filter((endpoints) => endpoints.length > 1);
  }

  /** Applies an event. Resolves to whether `multihomed` may have changed. */
  async noteEvent({ action, actor, container }: EngineEvent): Promise<boolean> {
    if (container === null) return false;
    if (action === 'connect') return await this.#connect(container, actor);
    if (END_OF_RUN.includes(action)) return this.#joined.delete(container);
    return action === 'disconnect' && this.#forget(container, actor);
  }

  /** Forgets the endpoints that a read has found too, or all of them once the engine has ended. */
  noteRead(): void {
    if (this.#engine.client === null) this.#joined.clear();
    if (this.#joined.size === 0) return;
    for (const { id, endpoints } of running(this.#engine.containers))
      for (const { network, addresses } of endpoints) if (addresses.length > 0) this.#forget(id, network);
  }

  #forget(container: string, network: string): boolean {
    const networks = this.#joined.get(container);
    const wasKnown = networks?.delete(network) ?? false;
    if (networks?.size === 0) this.#joined.delete(container);
    return wasKnown;
  }

  async #connect(container: string, network: string): Promise<boolean> {
    const { client, containers } = this.#engine;
    if (client === null || this.#joined.size >= CONTAINERS_MAX) return false;
    const joined = this.#joined.getOrInsert(container, new Map());
    joined.set(network, { endpoint: null, isRequested: false });

    // The networks that the container was created with tell early that it will need the inspection.
    const known = containers.find(({ id }) => id === container);
    const listed = known?.endpoints.map((each) => each.network) ?? [];
    const networks = [...joined.keys(), ...listed];
    // A stopped container may list a network by its name, which then must not count a second time.
    const count = known?.state === 'stopped' ? Math.max(joined.size, listed.length) : new Set(networks).size;
    if (count < 2 || !networks.some(this.#isWanted)) return false;

    const due = [...joined].filter(([, { isRequested }]) => !isRequested);
    await Promise.all(
      due.map(async ([id, each]) => {
        each.isRequested = true;
        each.endpoint = await inspect(client, id, container);
      }),
    );
    return true;
  }
}

function running(containers: readonly Container[]): readonly Container[] {
  return containers.filter(({ state }) => state !== 'stopped');
}

/**
 * A container's endpoint on a network; null if that cannot be read. The request has a connection of its own, because an
 * inspection of the locked container may block the shared one. The event has just shown that the engine runs.
 */
async function inspect(
  client: Pick<EngineClient, 'download'>,
  network: string,
  container: string,
): Promise<Endpoint | null> {
  try {
    const path = `/networks/${encodeURIComponent(network)}`;
    const bytes = await client.download(path, NETWORK_BYTES_MAX, deadline(INSPECTION_MS));
    const fields = section(
      section(new Fields(parseJsonBytes(bytes, NETWORK_BYTES_MAX)), 'Containers'),
      container,
    );
    const text = (key: string): string => optionalField(fields, key, word) ?? '';
    const addresses = ['IPv4Address', 'IPv6Address'].flatMap(
      (key) => parseIp(text(key).split('/')[0] ?? '') ?? [],
    );
    const mac = parseMac(text('MacAddress'));
    return { network, addresses, ...(mac && { mac }) };
  } catch (error) {
    if (error instanceof EngineError || error instanceof DecodeError) return null;
    throw error;
  }
}

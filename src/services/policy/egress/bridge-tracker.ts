/**
 * Tracks the bridges of this host's Compose projects. It learns of a new bridge at once, and remembers all bridges
 * while Docker is stopped.
 */
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type EngineState, readNetwork } from '../../../runtime/engine/engine.ts';
import { type EngineClient, EngineError } from '../../../runtime/engine/engine-client.ts';
import type { EngineEvent } from '../../../runtime/engine/engine-event.ts';
import type { EngineWatcher } from '../../../runtime/engine/engine-watcher.ts';
import { asProjectBridge, type ProjectBridge } from './project-bridges.ts';

export class BridgeTracker {
  readonly #engine: Pick<EngineWatcher, 'state' | 'client'>;
  #state: EngineState | null = null;
  #listed: readonly ProjectBridge[] = [];
  /**
   * The newly created bridges by network id, until the runtime's state has them or they are removed. Null
   * during the inspection.
   */
  readonly #created = new Map<string, ProjectBridge | null>();

  constructor(engine: Pick<EngineWatcher, 'state' | 'client'>) {
    this.#engine = engine;
  }

  /**
   * All known bridges. The newest come first, because they may have the subnet of one that has just been
   * removed.
   */
  get bridges(): readonly ProjectBridge[] {
    const created = [...this.#created.values()].filter((bridge) => bridge !== null);
    return distinct([...created, ...this.#listed]);
  }

  /** Takes the bridges that an earlier agent has saved, unless Docker has listed its own. */
  restore(saved: readonly ProjectBridge[]): void {
    if (this.#state === null) this.#listed = saved;
  }

  followEngine(): void {
    const { state } = this.#engine;
    if (state === null || state === this.#state) return;
    this.#state = state;
    const listed = state.networks.flatMap((network) => asProjectBridge(network) ?? []);
    // Keep the known bridges if a network cannot be read. Otherwise it would count as removed, and lose its egress
    // limit.
    const isPartial = state.unreadable.some(({ kind }) => kind === 'network');
    this.#listed = isPartial ? distinct([...listed, ...this.#listed]) : listed;
    for (const { id } of state.networks) this.#created.delete(id);
  }

  /**
   * Inspects a network as soon as it is created, and resolves to whether that has added a bridge. The next read of
   * the runtime's state would be too late, because Compose starts the first container right after creating the
   * network.
   */
  async noteEvent({ type, action, actor: id }: EngineEvent): Promise<boolean> {
    const { client } = this.#engine;
    if (type !== 'network' || client === null) return false;
    if (action === 'destroy') this.#created.delete(id);
    if (action !== 'create') return false;
    this.#created.set(id, null);
    const bridge = await inspect(client, id);
    const isStillNew = this.#created.delete(id);
    if (bridge === null || !isStillNew) return false;
    this.#created.set(id, bridge);
    return true;
  }
}

async function inspect(client: EngineClient, id: string): Promise<ProjectBridge | null> {
  try {
    return asProjectBridge(await readNetwork(client, id));
  } catch (error) {
    // The next read of the engine's state has the network, or reports the failure.
    if (error instanceof EngineError) return null;
    throw error;
  }
}

function distinct(bridges: readonly ProjectBridge[]): readonly ProjectBridge[] {
  return [...groupBy(bridges, ({ device }) => device).values()].map(([first]) => first);
}

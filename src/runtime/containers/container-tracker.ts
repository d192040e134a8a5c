/**
 * Tracks the containers of a container runtime during one run of its daemon. A container is inspected again only when
 * an event or the container list shows a change, or when events may have been lost. An event that releases an address is applied at once, because Docker
 * may give the address to another container before the next read.
 */
import { constants } from 'node:os';
import { isDeepStrictEqual } from 'node:util';
import type { EngineNetwork, UnreadableObject } from '../engine/engine.ts';
import { type EngineClient, EngineError } from '../engine/engine-client.ts';
import type { EngineEvent } from '../engine/engine-event.ts';
import { ContainerInspector } from './container-inspector.ts';
import type { EngineContainer, ListedContainer } from './containers.ts';
import { withoutInheritedProject } from './image-labels.ts';
import { markInitContainers } from './init-containers.ts';
import type { LabelVerdicts } from './label-verdicts.ts';
import { worthInspecting } from './worth-inspecting.ts';

/** What the events since the last read say about one container. */
interface Change {
  hasStopped: boolean;
  readonly leftNetworks: Set<string>;
}

/** The most changed containers to remember while the engine does not respond. Beyond that, the list shows the changes. */
const CHANGES_MAX = 65_536;
/** The events after which a container's earlier signals no longer count. */
const END_OF_RUN: readonly string[] = ['die', 'start', 'destroy', 'remove'];

export class ContainerTracker {
  readonly #inspector: ContainerInspector;
  /** The containers by id, in the order of Docker's list. */
  #byId = new Map<string, EngineContainer>();
  /** The values of `#byId`; null after a change, until they are needed. */
  #list: readonly EngineContainer[] | null = null;
  readonly #changes = new Map<string, Change>();
  /** The signals that Docker has sent to each container in its current run. */
  readonly #signals = new Map<string, Set<number>>();
  #isReadingChanges = false;
  #hasRead = false;

  /** `onLateResponse` is called when an inspection completes after the last read has stopped waiting for it. */
  constructor(client: EngineClient, onLateResponse: () => void = () => undefined, verdicts?: LabelVerdicts) {
    this.#inspector = new ContainerInspector(client, onLateResponse, verdicts);
  }

  /** All containers. The list and each container keep their identity until they change. */
  get containers(): readonly EngineContainer[] {
    this.#list ??= [...this.#byId.values()];
    return this.#list;
  }

  /** True if `containers` reflects every event about a container that is not stuck. */
  get isCurrent(): boolean {
    return this.#changes.size === 0 && !this.#isReadingChanges && !this.#inspector.isBehind;
  }

  /** The names of the containers whose inspection hangs. */
  get stuck(): readonly string[] {
    return this.#inspector.stuck;
  }

  /**
   * Applies an event, and marks its container for the next read. Takes constant time, because a prune sends thousands
   * of events.
   */
  noteEvent(event: EngineEvent | undefined): void {
    // An event that cannot be read may concern any container.
    if (event === undefined) this.#inspector.forgetAll();
    if (event?.container == null) return;
    const id = event.container;
    this.noteSignals(event);

    const change = this.#changes.get(id) ?? { hasStopped: false, leftNetworks: new Set() };
    if (this.#changes.size < CHANGES_MAX) this.#changes.set(id, change);
    if (event.action === 'die') change.hasStopped = true;
    if (event.action === 'disconnect') change.leftNetworks.add(event.actor);

    const before = this.#byId.get(id);
    if (before === undefined) return;
    const after = this.#withEvents(before, change);
    if (after === before) return;
    this.#byId.set(id, after);
    this.#list = null;
  }

  /**
   * Records the signals that Docker sends to a container. Unlike other changes, signals show in neither the list nor an
   * inspection, so this must also be called for events from before the first read.
   */
  noteSignals({ action, actor, signal }: EngineEvent): void {
    if (END_OF_RUN.includes(action)) this.#signals.delete(actor);
    if (action === 'kill' && signal > 0 && this.#signals.size < CHANGES_MAX) {
      const signals = this.#signals.get(actor) ?? new Set();
      this.#signals.set(actor, signals.add(signal));
    }
  }

  /** Makes the next read inspect every running container. The list does not show each restart, such as a sidecar's. */
  noteLostEvents(): void {
    this.#inspector.forgetRunning();
  }

  /** Starts a read. Call it before requesting the list of containers, which will then reflect all events up to now. */
  beginRead(keepsLabels = false): void {
    this.#inspector.keepsLabels = keepsLabels;
    for (const id of this.#changes.keys()) this.#inspector.forget(id);
    this.#isReadingChanges ||= this.#changes.size > 0;
    this.#changes.clear();
  }

  /**
   * Inspects the listed containers that matter to the container network. Returns those that cannot be inspected: they keep
   * what the list says, and are tried again at the next read. Throws EngineError.
   */
  async finishRead(
    list: {
      readonly containers: readonly ListedContainer[];
      readonly networks: readonly EngineNetwork[];
    },
    inspectsPublishers = false,
  ): Promise<readonly UnreadableObject[]> {
    // Containers that were inspected before stay inspected after they stop, to keep their names and learn how they
    // ended.
    const known = this.containers.flatMap(({ id, details }) => (details === null ? [] : id));
    const publishers = inspectsPublishers ? list.containers.filter(({ summary }) => summary?.isExposed) : [];
    const wanted = new Set([
      ...publishers.map(({ id }) => id),
      ...worthInspecting(list.containers, list.networks),
      ...known,
    ]);
    const results = await this.#inspector.inspect(list.containers.filter(({ id }) => wanted.has(id)));
    const containers: EngineContainer[] = [];
    const unreadable: UnreadableObject[] = [];
    for (const listed of list.containers) {
      const result = wanted.has(listed.id) ? results.get(listed.id) : { ...listed, details: null };
      if (!(result instanceof EngineError)) {
        containers.push(result ?? this.#lastKnown(listed));
        continue;
      }
      if (result.status === 404) continue; // removed since it was listed
      containers.push({ ...listed, ...verdictOf(this.#byId.get(listed.id)), details: null });
      unreadable.push({
        kind: 'container',
        name: listed.name,
        reason: `cannot inspect it: ${result.message}`,
      });
    }
    for (const each of containers)
      if (hasEndedUnseen(this.#byId.get(each.id), each)) this.#signals.delete(each.id);
    const marked = markInitContainers(containers).map(withoutInheritedProject);
    this.#replace(marked.map((each) => this.#withEvents(each, this.#changes.get(each.id))));
    this.#isReadingChanges = false;
    this.#hasRead = true;
    return unreadable;
  }

  #replace(containers: readonly EngineContainer[]): void {
    const before = this.containers;
    const isSame = containers.length === before.length && containers.every((each, at) => each === before[at]);
    if (isSame) return;
    this.#byId = new Map(containers.map((each) => [each.id, each]));
    this.#list = containers;
  }

  /** Applies the events to a container. Returns the known object if the result equals it. */
  #withEvents(container: EngineContainer, change: Change | undefined): EngineContainer {
    const result = withSignals(changed(container, change), this.#signals.get(container.id));
    const known = this.#byId.get(container.id);
    return known !== undefined && isDeepStrictEqual(known, result) ? known : result;
  }

  /** The last known state of a container whose inspection is late. Docker's list is not up to date for it either. */
  #lastKnown(listed: ListedContainer): EngineContainer {
    const known = this.#byId.get(listed.id);
    if (known === undefined) {
      const container = { ...listed, details: null };
      // Treat a new container as stopped until it is inspected. Without its details it would count as healthy.
      return this.#hasRead ? changed(container, { hasStopped: true, leftNetworks: new Set() }) : container;
    }
    // Drop details that were read without labels. Otherwise the discovery API would wait for this container's labels.
    const lacksLabels = this.#inspector.keepsLabels && known.details?.labels === undefined;
    return lacksLabels ? { ...known, details: null } : known;
  }
}

/** What an earlier inspection has found about the labels of a container's image. A failed one must not make them count. */
function verdictOf(
  known: EngineContainer | undefined,
): Pick<EngineContainer, 'inheritedLabels' | 'isImageGone'> {
  const { inheritedLabels, isImageGone } = known ?? {};
  return { ...(inheritedLabels && { inheritedLabels }), ...(isImageGone && { isImageGone }) };
}

/** Whether an inspection shows that the known run of a container has ended, although no event has said so. */
function hasEndedUnseen(known: EngineContainer | undefined, { details }: EngineContainer): boolean {
  if (!known?.details || known.state === 'stopped' || details === null) return false;
  return details.pid !== known.details.pid;
}

/**
 * Sets `isStopping` from the signals that a container has received. A container counts as stopping from its stop signal
 * until it exits, with no time limit, because no event reports the timeout of `docker stop -t`. Other signals, such as
 * the SIGHUP that reloads nginx, do not count.
 */
function withSignals(container: EngineContainer, signals: ReadonlySet<number> | undefined): EngineContainer {
  if (container.state === 'stopped') {
    const { isStopping, ...stopped } = container;
    return isStopping ? stopped : container;
  }
  if (signals === undefined || container.details === null) return container;
  const hasStopSignal = signals.has(container.details.stopSignal) || signals.has(constants.signals.SIGKILL);
  return hasStopSignal ? { ...container, isStopping: true } : container;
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

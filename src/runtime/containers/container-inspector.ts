/**
 * Inspects containers, and remembers the results. Docker holds a container's lock while it starts or stops it, so with a
 * dead log server or NFS mount the inspection of that one container does not return. It is then left to finish by itself.
 */
import { isDeepStrictEqual } from 'node:util';
import { settlesWithin } from '../../lib/async/deadline.ts';
import { PATIENCE_MS } from '../engine/connections.ts';
import { type EngineClient, EngineError, isAbsent } from '../engine/engine-client.ts';
import { type EngineContainer, type ListedContainer, parseInspection } from './containers.ts';
import { ImageLabels, imageIdOf } from './image-labels.ts';
import type { LabelVerdicts } from './label-verdicts.ts';

export type InspectionResult = EngineContainer | EngineError;

interface Inspection {
  readonly listed: ListedContainer;
  readonly result: InspectionResult;
}

interface Request {
  readonly sentAtMs: number;
  /** Whether the container has changed since, so that the response is of no use. */
  isOutdated: boolean;
}

/** How long an inspection may take before its container counts as stuck. */
const STUCK_MS = 5_000;
/** How many stopped containers each round inspects again, in turn, because a start can hang before its first event. */
const RECHECKS_MAX = 4;

export class ContainerInspector {
  /** The names of the stuck containers, as of the last round. */
  stuck: readonly string[] = [];
  /** Whether the last round lacks the result for a container that is not yet stuck, so that another round has to follow. */
  isBehind = false;
  readonly #client: Pick<EngineClient, 'get'>;
  readonly #images: ImageLabels;
  readonly #onLateResponse: () => void;
  /** The finished inspections by container id, the oldest first. */
  readonly #inspections = new Map<string, Inspection>();
  readonly #requests = new Map<string, Request>();
  #keepsLabels = false;
  /** The ids of the containers that ran in the last round; null before the first. */
  #runningBefore: ReadonlySet<string> | null = null;

  constructor(client: Pick<EngineClient, 'get'>, onLateResponse: () => void, verdicts?: LabelVerdicts) {
    this.#client = client;
    this.#images = new ImageLabels(client, verdicts);
    this.#onLateResponse = onLateResponse;
  }

  /** Whether results have all labels of their containers. */
  get keepsLabels(): boolean {
    return this.#keepsLabels;
  }

  set keepsLabels(value: boolean) {
    if (value !== this.#keepsLabels) this.forgetAll();
    this.#keepsLabels = value;
  }

  /** Discards a container's result, so that the next round inspects it again. */
  forget(id: string): void {
    this.#inspections.delete(id);
    const request = this.#requests.get(id);
    if (request !== undefined) request.isOutdated = true;
  }

  forgetAll(): void {
    for (const id of [...this.#inspections.keys(), ...this.#requests.keys()]) this.forget(id);
  }

  /** Like `forgetAll`, but keeps the results of stopped containers, of which a host may have thousands. */
  forgetRunning(): void {
    for (const [id, { listed }] of this.#inspections) if (!isStopped(listed)) this.forget(id);
    for (const id of this.#requests.keys()) this.forget(id);
  }

  /**
   * Runs one round of inspections. Returns the results by container id, without those that are late. Throws
   * EngineError if the container runtime is not running.
   */
  async inspect(containers: readonly ListedContainer[]): Promise<ReadonlyMap<string, InspectionResult>> {
    const byId = new Map(containers.map((each) => [each.id, each]));
    this.#forgetChanged(byId);
    const missing = containers.filter(({ id }) => !this.#inspections.has(id) && !this.#requests.has(id));
    const rechecks = [...this.#inspections.values()]
      .map(({ listed }) => listed)
      .filter((listed) => isStopped(listed) && !this.#requests.has(listed.id))
      .slice(0, RECHECKS_MAX);

    const running = missing.filter((each) => !isStopped(each));
    const stopped = [...missing.filter(isStopped), ...rechecks];
    const before = this.#runningBefore;
    if (before === null) {
      await this.#askAll(running);
      await this.#askUntilLate(stopped);
    } else {
      const startedFirst = running.toSorted((a, b) => Number(before.has(a.id)) - Number(before.has(b.id)));
      await this.#askUntilLate([...startedFirst, ...stopped]);
    }
    this.#runningBefore = new Set(containers.filter((each) => !isStopped(each)).map(({ id }) => id));

    // Check again, because a late response to an earlier round may have stored an outdated result meanwhile.
    this.#forgetChanged(byId);
    this.#noteDelays(containers);
    return this.#takeResults();
  }

  #forgetChanged(byId: ReadonlyMap<string, ListedContainer>): void {
    for (const [id, { listed, result }] of this.#inspections) {
      const now = byId.get(id);
      if (now === undefined || !isDeepStrictEqual(listed, now)) this.#inspections.delete(id);
      else this.#inspections.set(id, { listed: now, result }); // makes the next comparison one of identity
    }
  }

  /**
   * Inspects all containers, and waits until each has responded or is stuck. The first round has to wait: it has no
   * earlier result for a running container whose inspection is late, so the agent would cut that container off.
   */
  async #askAll(containers: readonly ListedContainer[]): Promise<void> {
    const responses: Promise<void>[] = [];
    for (const listed of containers) {
      const response = this.#request(listed);
      responses.push(response);
      await this.#comesInTime(response);
    }
    await settlesWithin(Promise.all(responses), STUCK_MS);
  }

  /**
   * Inspects containers in turn until one is late, and leaves the rest to the next round. Many containers may hang for
   * one reason, and the others must not wait for each.
   */
  async #askUntilLate(containers: readonly ListedContainer[]): Promise<void> {
    for (const listed of containers) {
      if (!(await this.#comesInTime(this.#request(listed)))) return;
    }
  }

  async #comesInTime(response: Promise<void>): Promise<boolean> {
    const isInTime = await settlesWithin(response, PATIENCE_MS);
    if (isInTime) await response;
    else void response.then(this.#onLateResponse);
    return isInTime;
  }

  async #request(listed: ListedContainer): Promise<void> {
    const { id } = listed;
    const request: Request = { sentAtMs: performance.now(), isOutdated: false };
    this.#requests.set(id, request);
    const result = await this.#read(listed).catch(asEngineError);
    this.#requests.delete(id);
    this.#inspections.delete(id);
    if (!request.isOutdated) this.#inspections.set(id, { listed, result });
  }

  async #read(listed: ListedContainer): Promise<EngineContainer> {
    const { container, imageId } = await this.#client.get(`/containers/${listed.id}/json`, (value) => ({
      container: parseInspection(listed, value, this.#keepsLabels),
      imageId: imageIdOf(value),
    }));
    return await this.#images.addTo(container, imageId);
  }

  #noteDelays(containers: readonly ListedContainer[]): void {
    const nowMs = performance.now();
    const awaited = containers.filter(({ id }) => this.#requests.has(id) || !this.#inspections.has(id));
    const stuck = awaited.filter(({ id }) => nowMs - (this.#requests.get(id)?.sentAtMs ?? nowMs) >= STUCK_MS);
    this.stuck = stuck.map(({ name }) => name).sort();
    this.isBehind = stuck.length < awaited.length;
  }

  /** Returns all results by container id, and forgets the failures, so that the next round tries again. */
  #takeResults(): ReadonlyMap<string, InspectionResult> {
    const results = new Map<string, InspectionResult>();
    for (const [id, { result }] of this.#inspections) results.set(id, result);
    const failures = [...results].flatMap(([id, error]) =>
      error instanceof EngineError ? { id, error } : [],
    );
    for (const { id } of failures) this.#inspections.delete(id);
    const absence = failures.find(({ error }) => isAbsent(error));
    if (absence !== undefined) throw absence.error;
    return results;
  }
}

function isStopped({ state }: ListedContainer): boolean {
  return state === 'stopped';
}

function asEngineError(error: unknown): EngineError {
  if (error instanceof EngineError) return error;
  throw error;
}

/**
 * Reads what the catalog does not know about this host's data: the placements that `spread` has saved, the options of
 * volumes, and the mounts of containers outside the cluster's networks. It accesses no mounted path, because that could
 * hang.
 */
import { join } from 'node:path';
import type { Problem } from '../../api/status.ts';
import { deadline, untilAborted } from '../../lib/async/deadline.ts';
import type { Parser } from '../../lib/text/strict-json.ts';
import {
  COMPOSE_DIRECTORY,
  COMPOSE_PROJECT,
  type EngineContainer,
} from '../../runtime/containers/containers.ts';
import {
  classifyMount,
  type MountFacts,
  parseVolumeMount,
  parseWritableMounts,
} from '../../runtime/containers/data-mounts.ts';
import { EngineError } from '../../runtime/engine/engine-client.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import { composeOf, projectLabel } from '../catalog/local/compose.ts';
import { parseLabels } from '../catalog/local/labels.ts';
import { type MisplacedContainer, originalOf, type SpreadProject } from './misplaced.ts';
import { type UnplacedContainer, unplacedContainers } from './missed-placement.ts';
import type { PendingMove } from './move-record.ts';
import { isPlacedHere, type PlacementRecord, readRecords } from './placement-record.ts';
import { moveProblems, readPendingMoves } from './unfinished-moves.ts';

const REQUEST_TIMEOUT_MS = 5_000;

export interface LocalData {
  readonly projects: readonly SpreadProject[];
  /** By container id, the mounts that look like data, but are shared storage or configuration. */
  readonly exempt: ReadonlyMap<string, readonly string[]>;
  /** The pending moves to this host, by project. */
  readonly moves: ReadonlyMap<string, PendingMove>;
}

export const NO_LOCAL_DATA: LocalData = { projects: [], exempt: new Map(), moves: new Map() };

type Engine = Pick<EngineWatcher, 'containers' | 'state' | 'client'>;

export class LocalDataReader {
  readonly #engine: Engine;
  readonly #root: string;
  /**
   * The runtime's responses, by container and API path. A container that changes is a new object, and so is queried
   * again.
   */
  readonly #responses = new WeakMap<EngineContainer, Map<string, readonly MountFacts[]>>();

  constructor(engine: Engine, root: string) {
    this.#engine = engine;
    this.#root = root;
  }

  async read(signal: AbortSignal): Promise<LocalData> {
    const records = await readRecords(this.#root);
    const running = this.#engine.containers.filter(
      ({ state, labels }) => state !== 'stopped' && COMPOSE_PROJECT in labels,
    );
    const projects: SpreadProject[] = [];
    for (const [name, record] of records) {
      const containers = running.filter(({ labels }) => labels[COMPOSE_PROJECT] === name);
      projects.push({
        project: projectLabel(name),
        record,
        ...(await this.#compare(record, containers, signal)),
      });
    }
    const exempt = new Map<string, readonly string[]>();
    for (const container of running) {
      const record = records.get(container.labels[COMPOSE_PROJECT] ?? '');
      const mounts = await this.#exemptMounts(container, record?.configuration ?? [], signal);
      if (mounts.length > 0) exempt.set(container.id, mounts);
    }
    return { projects, exempt, moves: await readPendingMoves(this.#root) };
  }

  moveProblems({ moves }: LocalData): readonly Problem[] {
    return moveProblems(moves, this.#engine.containers);
  }

  /**
   * The containers that Compose has created without the placement from `spread`. This needs no request to the runtime,
   * so it is as current as the other problems reported about those containers.
   */
  unplaced(projects: readonly SpreadProject[]): readonly UnplacedContainer[] {
    return unplacedContainers(this.#engine.containers, this.#engine.state?.networks ?? [], projects);
  }

  async #compare(
    record: PlacementRecord,
    containers: readonly EngineContainer[],
    signal: AbortSignal,
  ): Promise<Pick<SpreadProject, 'running' | 'misplaced'>> {
    const running: string[] = [];
    const misplaced: MisplacedContainer[] = [];
    for (const container of containers) {
      const { service } = composeOf(container.labels);
      if (service === null || parseLabels(container.labels).hasVolumesPerHost) continue;
      if (record.services.some((each) => each.key === service && isPlacedHere(record, each))) {
        running.push(service);
        continue;
      }
      const mounts = await this.#get(
        container,
        `/containers/${container.id}/json`,
        parseWritableMounts,
        signal,
      );
      const original = originalOf(record, service, mounts);
      if (original === undefined) continue;
      if (isPlacedHere(record, original)) running.push(original.key);
      else misplaced.push({ service, original });
    }
    return { running, misplaced };
  }

  async #exemptMounts(
    container: EngineContainer,
    configuration: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly string[]> {
    const exempt: string[] = [];
    for (const mount of container.details?.volumes ?? []) {
      if (mount.startsWith('./')) {
        if (configuration.includes(join(container.labels[COMPOSE_DIRECTORY] ?? '', mount)))
          exempt.push(mount);
        continue;
      }
      const path = `/volumes/${encodeURIComponent(mount)}`;
      const [volume] = await this.#get(container, path, (value) => [parseVolumeMount(value)], signal);
      if (volume !== undefined && classifyMount(volume) !== 'data') exempt.push(mount);
    }
    return exempt;
  }

  /**
   * Requests mounts from the runtime, once for each container and path. Returns none if the runtime fails or
   * is late; the next read then repeats the request.
   */
  async #get(
    container: EngineContainer,
    path: string,
    parse: Parser<readonly MountFacts[]>,
    signal: AbortSignal,
  ): Promise<readonly MountFacts[]> {
    const known = this.#responses.get(container) ?? new Map<string, readonly MountFacts[]>();
    const { client } = this.#engine;
    if (known.has(path) || client === null || signal.aborted) return known.get(path) ?? [];
    try {
      const mounts = await untilAborted(client.get(path, parse), deadline(REQUEST_TIMEOUT_MS, signal));
      if (mounts !== undefined) this.#responses.set(container, known.set(path, mounts));
      return mounts ?? [];
    } catch (error) {
      if (error instanceof EngineError) return [];
      throw error;
    }
  }
}

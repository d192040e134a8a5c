/**
 * Tracks the names for which each Compose project has a container on this host, or had one a moment ago.
 * Reads no clock.
 */
import { type OwnedNameKey, ownedNameKey } from '../../cluster/state/containers/names.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';

/** How long a removed container keeps its names on this host: long enough for Compose to recreate it. */
const RECREATION_MS = 10_000;

export class LocalProjectNames {
  /** When each name's last container was removed; infinite while one exists. */
  readonly #goneAtMs = new Map<OwnedNameKey, number>();

  update(containers: readonly Pick<LocalContainer, 'project' | 'names'>[], nowMs: number): void {
    for (const [key, goneAtMs] of this.#goneAtMs) {
      if (goneAtMs + RECREATION_MS < nowMs) this.#goneAtMs.delete(key);
      else this.#goneAtMs.set(key, Math.min(goneAtMs, nowMs));
    }
    for (const { project, names } of containers)
      if (project !== null)
        for (const name of names) this.#goneAtMs.set(ownedNameKey(project, name), Number.POSITIVE_INFINITY);
  }

  has(key: OwnedNameKey, nowMs: number): boolean {
    return (this.#goneAtMs.get(key) ?? Number.NEGATIVE_INFINITY) + RECREATION_MS > nowMs;
  }
}

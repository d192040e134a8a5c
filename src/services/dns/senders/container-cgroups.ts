/**
 * Finds the Docker container that a cgroup belongs to, from the directory names of the cgroup v2 hierarchy. It does not
 * ask Docker, which lists a container only after its first process may have sent packets.
 *
 * A cgroup's id is the inode number of its directory and is never reused, so a cached name stays true. Only directories
 * above containers are read: the cgroups that a container creates cost nothing.
 */
import { opendirSync, statSync } from 'node:fs';

/** Cgroup directories of Docker's cgroupfs driver and of its systemd driver. */
const CONTAINER = /^(?:([0-9a-f]{64})|docker-([0-9a-f]{64})\.scope)$/;
/** The id of the root cgroup, which the lists of ancestors (`lineage`) never include. */
const ROOT_ID = 1n;
const CACHED_MAX = 16_384;
const DIRECTORY_ENTRIES_MAX = 8192;
/** The time budget per second for reading directories. Once it is spent, none is read until the next second. */
const READING_MS_PER_SECOND = 100;

export class ContainerCgroups {
  readonly #mount: string;
  readonly #mountId: bigint;
  readonly #nowMs: () => number;
  /** Directory names by cgroup id; null for a cgroup that was removed before it was looked for. */
  readonly #names = new Map<bigint, string | null>();
  /** Container ids by the innermost cgroup of a lineage. */
  readonly #containers = new Map<bigint | undefined, string>();
  #second = 0;
  #readingMs = 0;

  /**
   * Reads the cgroups below `mount`, where the hierarchy, or in a cgroup namespace a part of it, is mounted.
   */
  constructor(mount: string, nowMs: () => number = () => performance.now()) {
    this.#mount = mount;
    this.#mountId = statSync(mount, { bigint: true }).ino;
    this.#nowMs = nowMs;
  }

  /** The id of the outermost container below the mount, or null. `lineage` has cgroup ids, outermost first. */
  containerOf(lineage: readonly bigint[]): string | null {
    const innermost = lineage.at(-1);
    const known = this.#containers.get(innermost);
    if (known !== undefined) return known;
    const container = this.#descend(lineage);
    if (this.#containers.size >= CACHED_MAX) this.#containers.clear();
    if (container !== null) this.#containers.set(innermost, container);
    return container;
  }

  #descend(lineage: readonly bigint[]): string | null {
    const start = lineage.indexOf(this.#mountId) + 1;
    if (start === 0 && this.#mountId !== ROOT_ID) return null;
    let path = this.#mount;
    for (const id of lineage.slice(start)) {
      if (!this.#names.has(id)) this.#find(id, path);
      const name = this.#names.get(id) ?? null;
      if (name === null) return null;
      const match = CONTAINER.exec(name);
      if (match !== null) return match[1] ?? match[2] ?? null;
      path += `/${name}`;
    }
    return null;
  }

  #find(id: bigint, parent: string): void {
    const startMs = this.#nowMs();
    const second = Math.floor(startMs / 1000);
    if (second !== this.#second) [this.#second, this.#readingMs] = [second, 0];
    if (this.#readingMs >= READING_MS_PER_SECOND) return;
    if (this.#names.size > CACHED_MAX - DIRECTORY_ENTRIES_MAX) this.#names.clear();
    try {
      this.#cacheChildren(parent);
      if (!this.#names.has(id)) this.#names.set(id, null);
    } catch {
      // The parent is gone, or the failure is temporary, such as EMFILE. The cgroup stays unknown for this query.
    }
    this.#readingMs += this.#nowMs() - startMs;
  }

  #cacheChildren(parent: string): void {
    const directory = opendirSync(parent);
    try {
      for (let count = 0; count < DIRECTORY_ENTRIES_MAX; count++) {
        const entry = directory.readSync();
        if (entry === null) return;
        if (!entry.isDirectory()) continue;
        const child = statSync(`${parent}/${entry.name}`, { bigint: true, throwIfNoEntry: false });
        if (child !== undefined) this.#names.set(child.ino, entry.name);
      }
    } finally {
      directory.closeSync();
    }
  }
}

/**
 * Writes, reads and removes the drop-ins of the container runtime's unit that load the filters of filters.ts at boot. A
 * drop-in works without this program, and loads nothing if an agent has been there first.
 */

import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { HostError } from '../../../lib/errors.ts';
import { readFileBounded, writeFileAtomic } from '../../../lib/files/atomic-file.ts';
import { removeIfEmpty } from '../../../lib/files/directory.ts';
import { separateRulesetPath } from '../../../migrate/boot-filter.ts';
import { PODMAN } from '../../../runtime/podman.ts';
import type { Runtime } from '../../../runtime/runtime.ts';
import { DOCKER, DOCKER_SNAP } from '../../../runtime/runtimes.ts';
import { DockerUnit } from '../../../runtime/startup/docker-unit.ts';
import { rulesetDropInText, rulesetIn } from '../../../runtime/startup/ruleset-drop-in.ts';
import { usesSnap } from '../../../runtime/startup/snap.ts';
import { openBridgesIn } from '../rules/main/ingress-filter.ts';
import { findVxlanId } from '../rules/networks/tunnel-filter.ts';
import { type FilterFacts, type FilterName, STANDBY_FILTERS } from './filters.ts';

const FILE_BYTES_MAX: number = 256 << 10;
/** Linux's limit for one argument of a command. */
const ARGUMENT_BYTES_MAX: number = 128 << 10;

export class BootFilters {
  readonly #root: string;
  readonly #isPodman: boolean;

  /** `root` replaces the file system's root in tests. */
  constructor(root = '/', runtime: Runtime = DOCKER) {
    this.#root = root;
    this.#isPodman = runtime === PODMAN;
  }

  path(name: FilterName): string {
    return join(this.#root, `etc/systemd/system/${this.#runtime.bootUnit}.d`, STANDBY_FILTERS[name].file);
  }

  exists(name: FilterName): boolean {
    return existsSync(this.path(name));
  }

  /** The rules that the installed drop-in loads; empty if there is none. */
  async read(name: FilterName): Promise<string> {
    const path = this.path(name);
    return rulesetIn(await readText(path)) || (await readText(separateRulesetPath(path)));
  }

  /** Writes the drop-in for these facts, or removes it if they are null or need no rules. Idempotent. */
  async sync<Name extends FilterName>(name: Name, facts: FilterFacts[Name] | null): Promise<void> {
    const filter = STANDBY_FILTERS[name];
    if (filter.isOnlyForDocker && this.#isPodman) return;
    const tables = facts === null ? [] : filter.tables(facts);
    if (facts === null || tables.length === 0) return await this.#remove(name);

    const { bootUnit, cli } = this.#runtime;
    const text = rulesetDropInText(bootUnit, {
      ...filter,
      tables,
      comment: filter.comment(cli),
      check: filter.check?.(facts),
    });
    const path = this.path(name);
    if (filter.causeOfSize !== undefined && text.length > ARGUMENT_BYTES_MAX)
      throw new HostError(
        `The rules exceed the ${ARGUMENT_BYTES_MAX >> 10} KiB that ${path} can load, because ${filter.causeOfSize}.`,
      );

    if (text !== (await readText(path))) {
      if (!(await this.#hasUnit())) return;
      await writeFileAtomic(path, text, { mode: 0o644, parentMode: 0o755 });
    }
    await rm(separateRulesetPath(path), { force: true });
  }

  async #remove(name: FilterName): Promise<void> {
    for (const dependent of STANDBY_FILTERS[name].dependents ?? []) await this.#remove(dependent);
    if (!this.exists(name)) return;
    const path = this.path(name);
    for (const file of [path, separateRulesetPath(path)]) await rm(file, { force: true });
    await removeIfEmpty(dirname(path));
  }

  async #hasUnit(): Promise<boolean> {
    return this.#isPodman || (await new DockerUnit(this.#root).texts()).length > 0;
  }

  /** The container runtime. It is looked up each time, because the snap may be installed while the agent runs. */
  get #runtime(): Runtime {
    if (this.#isPodman) return PODMAN;
    return usesSnap(this.#root) ? DOCKER_SNAP : DOCKER;
  }
}

/** Rewrites those drop-ins of another version that a host without an agent may have kept, for the same facts. */
export async function updateBootFilters(root = '/'): Promise<void> {
  const docker = new BootFilters(root);
  const openBridges = docker.exists('ingress') ? openBridgesIn(await docker.read('ingress')) : [];
  if (openBridges.length > 0) await docker.sync('ingress', openBridges);

  for (const filters of [docker, new BootFilters(root, PODMAN)])
    if (filters.exists('bridge')) await filters.sync('bridge', await installedBridgeFacts(filters));
}

/** The facts of the installed drop-in of the bridge filter, for a caller that does not know the cluster's tunnel. */
export async function installedBridgeFacts(filters: BootFilters | null): Promise<FilterFacts['bridge']> {
  return { vxlan: findVxlanId((await filters?.read('bridge')) ?? '') };
}

/** The text of a file. Empty for one that is missing or cannot be read, which is then replaced. */
async function readText(path: string): Promise<string> {
  return new TextDecoder().decode(await readFileBounded(path, FILE_BYTES_MAX).catch(() => undefined));
}

/** Holds the last list of each host in memory, and in one file for each. The disk delays no reader. */
import { existsSync } from 'node:fs';
import { readdir, rm } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { type NodeId, nodeId } from '../../cluster/state/members/node-id.ts';
import { readFileBounded, writeFileAtomic } from '../../lib/atomic-file.ts';
import { accepts, parseJsonBytes, unlessMalformed } from '../../lib/strict-json.ts';
import { Worker } from '../../lib/worker.ts';
import { type LastList, lastList } from './last-list.ts';

const FILE_BYTES_MAX: number = 4 << 20;
/** How long changes gather before they are written. */
const SAVE_MS = 60_000;
const RETRY_MS = 60_000;

export class LastListStore implements AsyncDisposable {
  /** Resolves when the files have been read, or that has failed. */
  readonly loaded: Promise<void>;
  readonly #directory: string;
  readonly #lists = new Map<NodeId, LastList>();
  readonly #unsaved = new Set<NodeId>();
  readonly #writer: Worker;

  constructor(directory: string, onError: (error: unknown) => void) {
    this.#directory = directory;
    this.#writer = new Worker({ run: () => this.#save(), retryMs: RETRY_MS, onError });
    this.loaded = this.#load(onError).catch(onError);
  }

  get lists(): ReadonlyMap<NodeId, LastList> {
    return this.#lists;
  }

  set(host: NodeId, list: LastList): void {
    const before = this.#lists.get(host);
    this.#lists.set(host, list);
    if (list.version !== before?.version || list.ranAtDrain !== before.ranAtDrain) this.#saveSoon(host);
  }

  delete(host: NodeId): void {
    if (this.#lists.delete(host)) this.#saveSoon(host);
  }

  /** For lists that could not be fetched again after a crash. */
  saveNow(): void {
    if (this.#unsaved.size > 0) this.#writer.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writer.finish();
    await this.#writer.close();
  }

  #saveSoon(host: NodeId): void {
    this.#unsaved.add(host);
    this.#writer.wake(SAVE_MS);
  }

  /** A damaged file counts as missing. */
  async #load(onError: (error: unknown) => void): Promise<void> {
    if (!existsSync(this.#directory)) return;
    for (const name of await readdir(this.#directory)) {
      const host = basename(name, '.json');
      if (!accepts(nodeId, host)) continue;
      const bytes = await readFileBounded(this.#pathOf(host), FILE_BYTES_MAX).catch(onError);
      if (bytes === undefined) continue;
      const list = unlessMalformed(() => lastList(parseJsonBytes(bytes, FILE_BYTES_MAX)));
      if (list !== undefined && !this.#lists.has(host)) this.#lists.set(host, list);
    }
  }

  async #save(): Promise<void> {
    for (const host of [...this.#unsaved]) {
      const list = this.#lists.get(host);
      const path = this.#pathOf(host);
      if (list?.containers.length || list?.ranAtDrain?.length)
        await writeFileAtomic(path, `${JSON.stringify(list)}\n`, { mode: 0o600, parentMode: 0o700 });
      else await rm(path, { force: true });
      if (this.#lists.get(host) === list) this.#unsaved.delete(host);
    }
  }

  #pathOf(host: NodeId): string {
    return join(this.#directory, `${host}.json`);
  }
}

/**
 * What `docker-opts --format cni --apply` leaves on a host: a record in the data directory that tells the agent to keep the
 * configuration, and a drop-in that lets the hardened service write the runtime's folder.
 */
import { readFile, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { writeFileAtomic } from '../../lib/atomic-file.ts';
import { HostError } from '../../lib/errors.ts';
import { StateFile } from '../../lib/state-file.ts';
import { openObject, type Parsed, text } from '../../lib/strict-json.ts';
import { CNI_BYTES_MAX, CNI_DIRECTORY, CNI_FILE, cniNetwork, defaultNetwork } from './config.ts';
import { type CniSettings, removeKeptFiles } from './kept-files.ts';

export const CNI_RECORD_FILE = 'cni.json';
export const CNI_DROP_IN = '/etc/systemd/system/tsflannel.service.d/cni.conf';
/** The paths that need no quoting in a unit or a shell. */
export const PLAIN_PATH = /^(\/[\w.@+-]+)+$/;

const schema = openObject({ directory: text(PLAIN_PATH), network: cniNetwork });
export type CniRecord = Parsed<typeof schema>;

export class AppliedCni {
  readonly record: StateFile<CniRecord>;
  readonly #root: string;
  readonly #target: string;
  readonly #dropIn: string;

  constructor(root: string, { dataDir, runDir }: { readonly dataDir: string; readonly runDir: string }) {
    this.record = new StateFile(join(dataDir, CNI_RECORD_FILE), {
      schema,
      bytesMax: 2 * CNI_BYTES_MAX,
      damaged: (path) => new HostError(`${path} is damaged`),
    });
    this.#root = root;
    this.#target = join(runDir, 'cni.conflist');
    this.#dropIn = join(root, CNI_DROP_IN);
  }

  settingsOf({ directory, network }: CniRecord): CniSettings {
    return { path: join(directory, CNI_FILE), target: this.#target, network };
  }

  /** Null if the agent is not to keep a configuration. */
  async readSettings(): Promise<CniSettings | null> {
    const record = await this.record.read();
    return record && this.settingsOf(record);
  }

  /** Lets the service write this folder, or with null no folder. Resolves with true if the drop-in has changed. */
  async setWritable(directory: string | null): Promise<boolean> {
    const head = `# Written by tsflannel for ${this.record.path}, and removed by "tsflannel leave".\n`;
    const found = await readFile(this.#dropIn, 'utf8').catch(() => '');
    if (directory === null) {
      if (!found.startsWith(head)) return false;
      await rm(this.#dropIn);
      await rmdir(dirname(this.#dropIn)).catch(() => undefined); // it may hold other drop-ins
      return true;
    }
    // systemd can make a folder writable only if the folder exists when the agent starts.
    const wanted = `${head}[Service]\nExecStartPre=-+/bin/mkdir -p ${directory}\nReadWritePaths=-${directory}\n`;
    if (found === wanted) return false;
    await writeFileAtomic(this.#dropIn, wanted, { mode: 0o644, parentMode: 0o755 });
    return true;
  }

  /** Removes the configuration, the drop-in and the record. Resolves with the paths that users know. */
  async remove(): Promise<readonly string[]> {
    const record = await this.record.read().catch(() => null);
    const settings = this.settingsOf(record ?? { directory: CNI_DIRECTORY, network: defaultNetwork() });
    const removed = [...(await removeKeptFiles(this.#root, settings))];
    if (await this.setWritable(null)) removed.push(CNI_DROP_IN);
    await this.record.write(null);
    return removed;
  }
}

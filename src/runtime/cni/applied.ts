/**
 * What `docker-opts --format cni --apply` leaves on a host: a record (cni.json) that tells the agent to maintain the
 * CNI configuration, and a systemd drop-in that lets the hardened agent write the runtime's folder and start before the
 * runtime.
 */
import { readFile, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { HostError } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { StateFile } from '../../lib/files/state-file.ts';
import { openObject, optional, type Parsed, text } from '../../lib/text/strict-json.ts';
import { CNI_BYTES_MAX, CNI_FILE, cniNetwork } from './config.ts';
import { withChainedPlugins } from './existing-network.ts';
import { readCniFile, USUAL_DIRECTORIES } from './host-files.ts';
import { type CniSettings, hasKeptFile, removeKeptFile, withdrawKeptFile } from './kept-file.ts';

export const CNI_RECORD_FILE = 'cni.json';
export const CNI_DROP_IN = '/etc/systemd/system/tsflannel.service.d/cni.conf';
/** Matches the absolute paths that need no quoting in a systemd unit or a shell. */
export const PLAIN_PATH = /^(\/[\w.@+-]+)+$/;

const RUNTIMES = ['nomad', 'kubelet', 'containerd', 'crio', 'k3s', 'k3s-agent', 'rke2-server', 'rke2-agent'];

const schema = openObject({ directory: text(PLAIN_PATH), network: optional(cniNetwork) });
export type CniRecord = Parsed<typeof schema>;

export class AppliedCni {
  readonly record: StateFile<CniRecord>;
  readonly #root: string;
  readonly #runDir: string;
  readonly #dropIn: string;
  #isStarting = true;

  constructor(root: string, { dataDir, runDir }: { readonly dataDir: string; readonly runDir: string }) {
    this.record = new StateFile(join(dataDir, CNI_RECORD_FILE), {
      schema,
      bytesMax: 2 * CNI_BYTES_MAX,
      damaged: (path) => new HostError(`${path} is damaged`),
    });
    this.#root = root;
    this.#runDir = runDir;
    this.#dropIn = join(root, CNI_DROP_IN);
  }

  settingsOf({ directory, network }: CniRecord): CniSettings {
    return { path: join(directory, CNI_FILE), runDir: this.#runDir, ...(network && { network }) };
  }

  /**
   * The settings of the CNI configuration that the agent is to maintain; null if there is none. The first call rebuilds
   * a record that was lost with the data directory. In later calls, a missing record means that maintenance is turned
   * off.
   */
  async readSettings(): Promise<CniSettings | null> {
    let record = await this.record.read();
    if (record === null && this.#isStarting) {
      record = await this.#findByFile();
      await this.record.update(record);
    }
    if (record !== null && this.#isStarting) await this.#renewDropIn(record);
    this.#isStarting = false;
    return record && this.settingsOf(await this.#saveNetwork(record));
  }

  /** Takes the subnets out of the configuration, so that the runtime starts no pod until an agent runs again. */
  async withdraw(): Promise<void> {
    const record = await this.#find();
    if (record !== null) await withdrawKeptFile(this.#root, this.settingsOf(record));
  }

  /**
   * Writes the drop-in that lets the agent's service write to `directory`; null removes the drop-in. Resolves with true
   * if the drop-in has changed.
   */
  async setWritable(directory: string | null): Promise<boolean> {
    const head = this.#dropInHead;
    const found = await this.#readDropIn();
    if (directory === null) {
      if (!found.startsWith(head)) return false;
      await rm(this.#dropIn);
      await rmdir(dirname(this.#dropIn)).catch(() => undefined); // it may hold other drop-ins
      return true;
    }
    const wanted = `${head}[Unit]
# No pod should start before the host has its routes, and Nomad reads CNI configurations only when it starts.
Before=${RUNTIMES.map((name) => `${name}.service`).join(' ')}

[Service]
# systemd can make a folder writable only if the folder exists when the agent starts.
ExecStartPre=-+/bin/mkdir -p ${directory}
ReadWritePaths=-${directory}
`;
    if (found === wanted) return false;
    await writeFileAtomic(this.#dropIn, wanted, { mode: 0o644, parentMode: 0o755 });
    return true;
  }

  /** Removes the configuration, the drop-in and the record. Resolves with the removed paths, except the record's. */
  async remove(): Promise<readonly string[]> {
    const record = await this.#find();
    const removed = record === null ? [] : [...(await removeKeptFile(this.#root, this.settingsOf(record)))];
    if (await this.setWritable(null)) removed.push(CNI_DROP_IN);
    await this.record.write(null);
    return removed;
  }

  get #dropInHead(): string {
    return `# Written by tsflannel for ${this.record.path}, and removed by "tsflannel leave".\n`;
  }

  #readDropIn(): Promise<string> {
    return readFile(this.#dropIn, 'utf8').catch(() => '');
  }

  /**
   * Rewrites an outdated drop-in, such as that of 0.7.0, which starts the agent before Nomad but not before the other
   * runtimes. The start order matters only at boot, so systemd needs no reload.
   */
  async #renewDropIn({ directory }: CniRecord): Promise<void> {
    if (!(await this.#readDropIn()).startsWith(this.#dropInHead)) return;
    // Ignore errors: a full disk must not hold up the CNI configuration, and the next start tries again.
    await this.setWritable(directory).catch(() => undefined);
  }

  /**
   * Copies into the record the plugins that other programs have chained in the CNI configuration file, so that they can
   * be restored if that file is deleted.
   */
  async #saveNetwork(record: CniRecord): Promise<CniRecord> {
    const file = readCniFile(this.#root, this.settingsOf(record).path);
    const network = record.network ?? file.network;
    if (network === null) return record;
    const current = { ...record, network: withChainedPlugins(network, file) };
    // Ignore errors: a full disk must not hold up the CNI configuration, and the next call tries again.
    await this.record.update(current).catch(() => undefined);
    return current;
  }

  async #find(): Promise<CniRecord | null> {
    return (await this.record.read().catch(() => null)) ?? (await this.#findByFile());
  }

  /** Rebuilds the record by looking for the agent's CNI configuration in the drop-in's folder and in the usual folders. */
  async #findByFile(): Promise<CniRecord | null> {
    const dropIn = await this.#readDropIn();
    const named = dropIn.match(/(?<=^ReadWritePaths=-).+/gm) ?? [];
    for (const directory of [...named, ...USUAL_DIRECTORIES])
      if (await hasKeptFile(this.#root, this.settingsOf({ directory }))) return { directory };
    return null;
  }
}

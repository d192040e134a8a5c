/**
 * Reads Docker's unit as systemd would (the first unit file in systemd's directories, then all drop-ins by name), and
 * writes and removes our drop-in. Uses files only, so it works where systemd does not run.
 */
import { readdir, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { isSystemError } from '../../lib/errors.ts';
import { readFileBounded, writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { FileStamps } from '../../lib/files/file-stamps.ts';
import { parseEnvironmentFile } from '../../linux/systemd/environment-file.ts';
import {
  commandIn,
  environmentFilePath,
  execStart,
  isAsWritten,
  isUnedited,
  OPTIONS_FILE,
  readsFile,
  serviceSetting,
  type UnitTexts,
} from './drop-in.ts';
import { daemonJsonPath, SNAP_UNIT, usesSnap } from './snap.ts';

/** The directories of systemd's units. A file hides those of the same name in later directories. */
const DIRECTORIES = ['etc', 'run', 'usr/local/lib', 'usr/lib', 'lib'].map((root) => `${root}/systemd/system`);
const UNIT_BYTES_MAX: number = 256 << 10;
const DAEMON_JSON_BYTES_MAX: number = 1 << 20;
/** One assignment of an `Environment=` line, with quotes around all of it, around its value, or none. */
const ASSIGNMENT = /(["'])(\w+)=(.*?)\1|(\w+)=(?:(["'])(.*?)\5|(\S*))/g;

export interface Variable {
  readonly value: string;
  /** The file that sets the variable. */
  readonly file: string;
}

export interface UnitFile {
  readonly path: string;
  readonly text: string;
}

export class DockerUnit {
  readonly name: 'docker.service' | typeof SNAP_UNIT;
  readonly dropInPath: string;
  readonly daemonJsonPath: string;
  readonly root: string;
  /** The files and directories that have been read through this object. */
  readonly sources: FileStamps = new FileStamps();

  /** `root` replaces the file system's root in tests. */
  constructor(root = '/') {
    this.name = usesSnap(root) ? SNAP_UNIT : 'docker.service';
    this.dropInPath = join(root, 'etc/systemd/system', `${this.name}.d`, 'tsflannel.conf');
    this.daemonJsonPath = daemonJsonPath(root);
    this.root = root;
  }

  /** The texts of Docker's unit and its drop-ins, without our drop-in. Empty if Docker has no unit. */
  async texts(): Promise<UnitTexts> {
    return (await this.files()).filter((file) => !this.isOwn(file)).map(({ text }) => text);
  }

  /** Whether this is tsflannel's drop-in. Configuration management may have installed it under another name. */
  isOwn({ path, text }: UnitFile): boolean {
    return path === this.dropInPath || (commandIn(text) !== undefined && isUnedited(text));
  }

  /** The text of our drop-in; undefined if there is none. */
  readDropIn(): Promise<string | undefined> {
    return this.#readText(this.dropInPath, UNIT_BYTES_MAX);
  }

  async writeDropIn(text: string, path: string = this.dropInPath): Promise<void> {
    await writeFileAtomic(path, text, { mode: 0o644, parentMode: 0o755 });
  }

  /** Whether Docker has our drop-in for `subnetFile`, unedited. */
  async hasRemovableDropIn(subnetFile: string): Promise<boolean> {
    const text = await this.readDropIn();
    if (text === undefined || !readsFile(text, subnetFile)) return false;
    return isAsWritten(text, execStart(await this.texts()) ?? '');
  }

  /** Removes tsflannel's drop-in for `subnetFile`, unless it was edited. True if it was removed. */
  async removeDropIn(subnetFile: string): Promise<boolean> {
    if (!(await this.hasRemovableDropIn(subnetFile))) return false;
    await rm(this.dropInPath);
    await rm(join(this.root, OPTIONS_FILE), { force: true });
    // Removes the directory too, unless it holds other drop-ins.
    await rmdir(dirname(this.dropInPath)).catch(() => undefined);
    return true;
  }

  /** The files of Docker's unit that read `subnetFile`. */
  async readersOf(subnetFile: string): Promise<readonly string[]> {
    return (await this.files()).filter(({ text }) => readsFile(text, subnetFile)).map(({ path }) => path);
  }

  /** The environment of the unit. As in systemd, `EnvironmentFile=` overrides `Environment=`. */
  async variables(): Promise<ReadonlyMap<string, Variable>> {
    const files = await this.files();
    const variables = new Map<string, Variable>();
    for (const { path, text } of files)
      for (const found of serviceSetting([text], 'Environment').join(' ').matchAll(ASSIGNMENT))
        variables.set(found[2] ?? found[4] ?? '', {
          value: found[3] ?? found[6] ?? found[7] ?? '',
          file: path,
        });
    const texts = files.map(({ text }) => text);
    for (const setting of serviceSetting(texts, 'EnvironmentFile')) {
      const file = await this.readFile(environmentFilePath(setting));
      if (file === undefined) continue;
      for (const [name, value] of Object.entries(parseEnvironmentFile(file.text)))
        variables.set(name, { value, file: file.path });
    }
    return variables;
  }

  readDaemonJson(): Promise<string | undefined> {
    return this.#readText(this.daemonJsonPath, DAEMON_JSON_BYTES_MAX);
  }

  /** Docker's unit and its drop-ins, in the order in which systemd applies them. Empty if Docker has no unit. */
  async files(): Promise<readonly UnitFile[]> {
    for (const directory of DIRECTORIES) {
      const unit = await this.readFile(`${directory}/${this.name}`);
      if (unit !== undefined) return [unit, ...(await this.#dropIns())];
    }
    return [];
  }

  async #dropIns(): Promise<readonly UnitFile[]> {
    const paths = new Map<string, string>();
    for (const directory of [...DIRECTORIES].reverse())
      for (const name of await this.#names(`${directory}/${this.name}.d`))
        paths.set(name, `${directory}/${this.name}.d/${name}`);
    const sorted = [...paths].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, path]) => path);
    const files = await Promise.all(sorted.map((path) => this.readFile(path)));
    return files.filter((file) => file !== undefined);
  }

  /** A file of this host, such as one that the unit names; undefined if there is none. */
  async readFile(name: string): Promise<UnitFile | undefined> {
    const path = join(this.root, name);
    const text = await this.#readText(path, UNIT_BYTES_MAX);
    return text === undefined ? undefined : { path, text };
  }

  async #names(directory: string): Promise<readonly string[]> {
    const path = join(this.root, directory);
    this.sources.add(path);
    const names = await readdir(path).catch((error: unknown) => {
      if (isSystemError(error, 'ENOENT')) return [];
      throw error;
    });
    return names.filter((name) => name.endsWith('.conf') && !name.startsWith('.'));
  }

  async #readText(path: string, bytesMax: number): Promise<string | undefined> {
    this.sources.add(path);
    const bytes = await readFileBounded(path, bytesMax);
    return bytes === undefined ? undefined : new TextDecoder().decode(bytes);
  }
}

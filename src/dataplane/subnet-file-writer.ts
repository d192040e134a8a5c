/** Keeps subnet.env and its copy in the data directory up to date, and leaves a subnet.env of another program alone. */
import { statSync } from 'node:fs';
import { logProblem } from '../api/problems/problem-log.ts';
import type { Problem } from '../api/status.ts';
import type { Log } from '../lib/logging/log.ts';
import type { Kernel } from '../linux/kernel.ts';
import {
  formatSubnetFile,
  readSubnetFile,
  type SubnetFile,
  updateSubnetFile,
  writeSubnetFile,
} from '../runtime/startup/subnet-file.ts';
import { foreignSubnetFile, isForeignSubnetFile } from '../runtime/startup/subnet-file-owner.ts';

interface SubnetFileWriterOptions {
  readonly path: string;
  readonly copyPath: string;
  readonly kernel: Pick<Kernel, 'read'>;
  readonly log: Log;
}

export class SubnetFileWriter {
  readonly #options: SubnetFileWriterOptions;
  /** The text that this process has published last; null before the first. */
  #published: string | null = null;
  /** The inode, ctime and size that subnet.env had at the last check of whether another program owns it. */
  #examined = '';
  #isForeign = false;
  #isResetDue = false;

  constructor(options: SubnetFileWriterOptions) {
    this.#options = options;
  }

  /** Whether Docker can get the lease: from subnet.env or, if that is another program's, from the copy. */
  get isPublished(): boolean {
    return this.#published !== null;
  }

  get problems(): readonly Problem[] {
    return this.#isForeign ? [foreignSubnetFile(this.#options.path, this.#options.copyPath)] : [];
  }

  /**
   * Makes the next call of `update` write the file, even if the lease is unchanged. A call already under way is not
   * affected.
   */
  reset(): void {
    this.#isResetDue = true;
  }

  /** Writes the files if the lease has changed or subnet.env is missing, and notices when another program takes or gives up subnet.env. */
  async update(file: SubnetFile): Promise<void> {
    const { path, copyPath, log } = this.#options;
    if (this.#isResetDue) this.#published = null;
    this.#isResetDue = false;
    const text = formatSubnetFile(file);
    // The call is synchronous because it is made in every pass, and the thread pool costs more than the call.
    const found = statSync(path, { throwIfNoEntry: false });
    const version = `${found?.ino} ${found?.ctimeMs} ${found?.size}`;
    const isDue = text !== this.#published || found === undefined;
    if (!isDue && version === this.#examined) return;
    const isForeign = await this.#belongsToAnother(text);
    if (isForeign && !this.#isForeign) logProblem(log, foreignSubnetFile(path, copyPath));
    if (!isForeign && (isDue || this.#isForeign)) {
      await writeSubnetFile(path, file);
      log.info('subnet-file-written', `Wrote ${path}.`, { subnet: file.subnet, mtu: file.mtu });
    }
    // A failure is only logged, because Docker normally needs the copy only if it starts while no agent runs.
    await updateSubnetFile(copyPath, file).catch((error: unknown) => {
      log.error('subnet-file-not-copied', `Cannot write ${copyPath}.`, { err: error });
    });
    [this.#published, this.#examined, this.#isForeign] = [text, version, isForeign];
  }

  async #belongsToAnother(text: string): Promise<boolean> {
    const { path, copyPath, kernel } = this.#options;
    const last = this.#published ?? (await readSubnetFile(copyPath).catch(() => undefined));
    const addresses = last === undefined ? (await kernel.read()).addresses : undefined;
    return await isForeignSubnetFile(path, { texts: [text, last], addresses });
  }
}

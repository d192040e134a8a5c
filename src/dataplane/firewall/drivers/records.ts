/**
 * Reads and writes the firewall's two files in the run directory: found.json, with the host's settings before we
 * changed them, and observed.json, with observations that cannot be read from the kernel again. Both are valid for
 * one boot. Nothing is cached, and writes must not overlap.
 */
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { BOOT_ID, type Sysctls } from '../../../linux/proc/sysctl.ts';
import { type Found, readFound, removeFound, writeFound } from './found-file.ts';
import { OBSERVED_FILE, type Observations, readObserved, writeObserved } from './observed-file.ts';

export class Records {
  readonly #foundFile: string;
  readonly #observedFile: string;
  readonly #sysctls: Sysctls;

  constructor(foundFile: string, sysctls: Sysctls) {
    this.#foundFile = foundFile;
    this.#observedFile = join(dirname(foundFile), OBSERVED_FILE);
    this.#sysctls = sysctls;
  }

  async readFound(): Promise<Found> {
    return readFound(this.#foundFile, await this.#bootId());
  }

  async storeFound(found: Found): Promise<void> {
    await writeFound(this.#foundFile, await this.#bootId(), found);
  }

  /**
   * After the firewall's removal: clears the peers in observed.json, and deletes found.json if it has nothing
   * left to restore.
   */
  async removeUnneeded(): Promise<void> {
    await this.storeObserved({ varyingPeers: [], pingOnly: [] });
    const { sysctls, filters } = await this.readFound();
    if (Object.keys({ ...sysctls, ...filters }).length === 0) await removeFound(this.#foundFile);
  }

  async readObserved(): Promise<Observations> {
    return readObserved(this.#observedFile, await this.#bootId());
  }

  async storeObserved(changes: Partial<Observations>): Promise<void> {
    const before = await this.readObserved();
    const after = { ...before, ...changes };
    if (!isDeepStrictEqual(before, after))
      await writeObserved(this.#observedFile, await this.#bootId(), after);
  }

  async #bootId(): Promise<string> {
    return (await this.#sysctls.read(BOOT_ID)) ?? '';
  }
}

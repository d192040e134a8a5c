/** Tracks whether a part of cluster.json has changed in memory, and saves that part only if it has. */
import { changeMembership, type Membership } from './cluster-file.ts';

export class PendingSave {
  #isDue = false;

  get isDue(): boolean {
    return this.#isDue;
  }

  markChanged(): void {
    this.#isDue = true;
  }

  /**
   * Writes the fields from `part` into cluster.json if a save is due. The save stays due after a failure, and
   * after a change during the write.
   */
  async save(dataDir: string, part: () => Partial<Membership>): Promise<void> {
    if (!this.#isDue) return;
    this.#isDue = false;
    try {
      await changeMembership(dataDir, (membership) => ({ ...membership, ...part() }));
    } catch (error) {
      this.#isDue = true;
      throw error;
    }
  }
}

/** Keeps an agent's confirmations in memory. A new store stands for the empty run directory after a boot. */
import {
  type ConfirmationStore,
  NOTHING_CONFIRMED,
  type SavedConfirmations,
} from '../../../src/cluster/lists/confirmations.ts';

export class MemoryConfirmationStore implements ConfirmationStore {
  earlier: ConfirmationStore['earlier'] = NOTHING_CONFIRMED;

  save(confirmations: SavedConfirmations): void {
    this.earlier = confirmations;
  }
}

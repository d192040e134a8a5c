/** A move of a project's data that is in progress, and its record on disk. */
import type { ProjectFiles } from '../files.ts';
import type { Plan } from '../plan.ts';
import type { Site } from './destinations.ts';
import { isGuarded } from './pending.ts';
import { type PendingMove, writePendingMove } from './record.ts';
import { discardMove, discardStaging } from './staging.ts';

export class Journal {
  readonly plan: Plan;
  readonly files: ProjectFiles;
  readonly site: Site;
  #move: PendingMove;

  constructor(plan: Plan, files: ProjectFiles, site: Site, move: PendingMove) {
    this.plan = plan;
    this.files = files;
    this.site = site;
    this.#move = move;
  }

  get move(): PendingMove {
    return this.#move;
  }

  /** Writes the record with these changes. */
  async update(changes: Partial<PendingMove>): Promise<void> {
    const move = { ...this.#move, ...changes };
    await writePendingMove(this.files.placements, this.plan.placement.name, move);
    this.#move = move;
  }

  /** Deletes the staged data, and the record too unless an earlier attempt has already installed part of the data. */
  async cancel(): Promise<void> {
    if (!isGuarded(this.plan))
      return await discardMove(this.site.docker, this.files.placements, this.plan.placement.name, this.#move);
    await discardStaging(this.site.docker, this.#move.parts);
    await this.update({ phase: 'copying' });
  }
}

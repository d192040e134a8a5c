/** A list of running parts, which closes them in reverse order and collects their problems. */
import type { Problem } from '../api/status.ts';
import { Cleanup, type Closable } from '../lib/async/cleanup.ts';

interface Reporter {
  readonly problem?: Problem | null;
  readonly problems?: readonly Problem[];
  /** Updates the part's problems now, if they may lag. False if the part cannot tell yet whether there is a problem. */
  recheck?(): Promise<boolean>;
  /** Set if all its problems are warnings. Those leave a host healthy, so `Parts.recheck` skips the part. */
  readonly onlyWarns?: boolean;
}

export class Parts {
  readonly #cleanup = new Cleanup();
  #reports: (() => readonly Problem[])[] = [];
  #reporters: Reporter[] = [];

  get problems(): readonly Problem[] {
    return this.#reports.flatMap((read) => read());
  }

  /** Like `problems`, but a part that throws hides no other part's problems. */
  problemsOr(onError: (error: unknown) => Problem): readonly Problem[] {
    return this.#reports.flatMap((read) => {
      try {
        return read();
      } catch (error) {
        return onError(error);
      }
    });
  }

  /** Brings the errors in `problems` up to date. False if some part cannot tell yet. */
  async recheck(): Promise<boolean> {
    const relevant = this.#reporters.filter(({ onlyWarns }) => !onlyWarns);
    const results = await Promise.all(relevant.map((part) => part.recheck?.()));
    return !results.includes(false);
  }

  /** Adds a part with its problems, if it reports any, and returns it. */
  add<T extends Closable>(part: T & Reporter): T {
    this.report(() => part.problem);
    this.report(() => part.problems);
    this.#reporters.push(part);
    return this.#cleanup.add(part);
  }

  /** Adds problems that belong to no part which needs closing. */
  report(read: () => Problem | readonly Problem[] | null | undefined): void {
    this.#reports.push(() => [read() ?? []].flat());
  }

  /** Closes all parts, even if some fail. The list can then be filled again. */
  close(): Promise<void> {
    this.#reports = [];
    this.#reporters = [];
    return this.#cleanup.run();
  }
}

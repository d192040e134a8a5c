/** A list of running parts, which closes them in reverse order and collects their problems. */
import type { Problem } from '../api/status.ts';
import { Cleanup, type Closable } from '../lib/cleanup.ts';

interface Reporter {
  readonly problem?: Problem | null;
  readonly problems?: readonly Problem[];
}

export class Parts {
  readonly #cleanup = new Cleanup();
  #reporters: Reporter[] = [];

  get problems(): readonly Problem[] {
    return this.#reporters.flatMap(({ problem, problems = [] }) =>
      problem ? [problem, ...problems] : problems,
    );
  }

  /** Adds a part with its problems, if it reports any, and returns it. */
  add<T extends Closable>(part: T & Reporter): T {
    this.#reporters.push(part);
    return this.#cleanup.add(part);
  }

  /** Adds problems that belong to no part which needs closing. */
  report(read: () => Problem | readonly Problem[] | null | undefined): void {
    this.#reporters.push({
      get problems() {
        return [read() ?? []].flat();
      },
    });
  }

  /** Closes all parts, even if some fail. The list can then be filled again. */
  close(): Promise<void> {
    this.#reporters = [];
    return this.#cleanup.run();
  }
}

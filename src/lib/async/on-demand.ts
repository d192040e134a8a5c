/** Holds a resource only while it is in demand: creates it at the first use, and disposes of it some time after the last. */

import { createGuard, currentSupervisor, isBug } from './supervisor.ts';
export class OnDemand<T extends Disposable> {
  readonly #create: () => Promise<T>;
  readonly #idleMs: number;
  readonly #supervisor = currentSupervisor();
  #resource: Promise<T> | null = null;
  #timer: NodeJS.Timeout | undefined;

  constructor(create: () => Promise<T>, idleMs: number) {
    this.#create = create;
    this.#idleMs = idleMs;
  }

  /** Returns the resource, which is created if necessary, and then kept for `idleMs` from now. */
  get(): Promise<T> {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => createGuard(this.#supervisor)(() => this.close()), this.#idleMs).unref();
    this.#resource ??= this.#create();
    this.#resource.catch((error: unknown) => isBug(error) && this.#supervisor?.onFailure(error));
    return this.#resource;
  }

  /** Disposes of the resource now, if there is one. Never rejects because its creation has failed. */
  async close(): Promise<void> {
    const resource = this.#resource;
    clearTimeout(this.#timer);
    this.#resource = null;
    (await resource?.catch(() => undefined))?.[Symbol.dispose]();
  }
}

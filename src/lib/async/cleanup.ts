/** Closes what was opened, in reverse order. Unlike AsyncDisposableStack, it takes parts with `close`, and lists all errors. */
export type Closable = AsyncDisposable | { close(): void | Promise<void> };

export class Cleanup {
  readonly #parts: Closable[] = [];

  /** Adds a part that is to be closed, and returns that part. */
  add<T extends Closable>(part: T): T {
    this.#parts.push(part);
    return part;
  }

  /** Closes each part once, and all of them even if some fail. */
  async run(): Promise<void> {
    const errors: unknown[] = [];
    for (const part of this.#parts.splice(0).reverse()) {
      try {
        await ('close' in part ? part.close() : part[Symbol.asyncDispose]());
      } catch (error) {
        errors.push(error);
      }
    }
    if (errors.length > 0) throw new AggregateError(errors, 'some components did not stop cleanly');
  }
}

/** A bounded map whose entries expire some time after they were last set. When it is full, the oldest entry goes. */
export class ExpiringMap<Key, Value> {
  readonly #lifetimeMs: number;
  readonly #sizeMax: number;
  /** In the order in which they expire. */
  readonly #entries = new Map<Key, { readonly value: Value; readonly untilMs: number }>();

  constructor(lifetimeMs: number, sizeMax: number) {
    this.#lifetimeMs = lifetimeMs;
    this.#sizeMax = sizeMax;
  }

  /** Returns true if the key is new. */
  set(key: Key, value: Value): boolean {
    const isNew = this.get(key) === undefined;
    this.#entries.delete(key);
    const [oldest] = this.#entries.keys();
    if (oldest !== undefined && this.#entries.size >= this.#sizeMax) this.#entries.delete(oldest);
    this.#entries.set(key, { value, untilMs: performance.now() + this.#lifetimeMs });
    return isNew;
  }

  get(key: Key): Value | undefined {
    const entry = this.#entries.get(key);
    return entry !== undefined && entry.untilMs > performance.now() ? entry.value : undefined;
  }

  delete(key: Key): void {
    this.#entries.delete(key);
  }

  keys(): readonly Key[] {
    return [...this.#entries.keys()].filter((key) => this.get(key) !== undefined);
  }

  values(): readonly Value[] {
    return [...this.#entries.keys()].map((key) => this.get(key)).filter((value) => value !== undefined);
  }
}

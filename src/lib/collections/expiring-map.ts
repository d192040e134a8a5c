/** A bounded map whose entries expire some time after they were last set. When it is full, the oldest entry goes. */
export class ExpiringMap<Key, Value> {
  readonly #lifetimeMs: number;
  readonly #sizeMax: number;
  /** The entries, in the order in which they expire. */
  readonly #entries = new Map<Key, { readonly value: Value; readonly untilMs: number }>();

  constructor(lifetimeMs: number, sizeMax: number) {
    this.#lifetimeMs = lifetimeMs;
    this.#sizeMax = sizeMax;
  }

  /** Sets a value, and restarts its lifetime. Returns true if the key is new or had expired. */
  set(key: Key, value: Value): boolean {
    const nowMs = performance.now();
    const former = this.#entries.get(key);
    if (former !== undefined) this.#entries.delete(key);
    else if (this.#entries.size >= this.#sizeMax) {
      const [oldest] = this.#entries.keys();
      if (oldest !== undefined) this.#entries.delete(oldest);
    }
    this.#entries.set(key, { value, untilMs: nowMs + this.#lifetimeMs });
    return former === undefined || former.untilMs <= nowMs;
  }

  get(key: Key): Value | undefined {
    if (this.#entries.size === 0) return undefined; // saves hashing the key
    const entry = this.#entries.get(key);
    return entry !== undefined && entry.untilMs > performance.now() ? entry.value : undefined;
  }

  delete(key: Key): void {
    if (this.#entries.size > 0) this.#entries.delete(key);
  }

  keys(): readonly Key[] {
    return [...this.#entries.keys()].filter((key) => this.get(key) !== undefined);
  }

  values(): readonly Value[] {
    return [...this.#entries.keys()].map((key) => this.get(key)).filter((value) => value !== undefined);
  }
}

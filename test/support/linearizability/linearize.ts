/**
 * Decides whether a history of concurrent operations is linearizable, that is, whether some sequential order explains
 * every result (Herlihy and Wing 1990). Uses the search of Wing and Gong with the cache of Lowe (2017): it tries each
 * operation that may be next and never visits the same set of completed operations in the same state twice. Each key is
 * searched alone, because operations on different keys do not affect each other. A limit on the steps ends searches
 * that are too large, without a verdict. Pure.
 *
 * An outage leaves dozens of waiting reads and lost writes, whose subsets are too many to try. Two rules skip them
 * without changing the verdict:
 * - A read that fits is taken at once. Taking it later instead could help no other operation.
 * - An operation with an unknown outcome is taken only if it makes a difference to the next one. Otherwise the same
 *   order without it is as good.
 */

/** The sequential behaviour. Every operation must be possible in every state; return a refusal as a result. */
export interface Model<State, Op, Result> {
  readonly initial: State;
  readonly keyOf: (op: Op) => string;
  readonly step: (state: State, op: Op) => { readonly state: State; readonly result: Result };
  /** A string that identifies a state: equal exactly for equal states. */
  readonly stateKey: (state: State) => string;
  readonly isSameResult: (a: Result, b: Result) => boolean;
  /** True if the operation leaves every state as it is in which it has this result. */
  readonly isRead: (op: Op, result: Result) => boolean;
  /** Readable text for an operation, such as `x := 3`. */
  readonly describe: (op: Op, result: Result | undefined) => string;
}

export interface Operation<Op, Result> {
  readonly client: string;
  readonly op: Op;
  /** The time of the call. All operations must use the same monotonic clock; the unit does not matter. */
  readonly calledAt: number;
  /**
   * The time and result of the return. Null if the outcome is unknown: the operation may take effect at any time after
   * the call, or never.
   */
  readonly returned: { readonly at: number; readonly result: Result } | null;
}

export type Verdict =
  | { readonly kind: 'linearizable'; readonly steps: number }
  | {
      readonly kind: 'not-linearizable';
      /** The key with the fewest operations among those that are not linearizable. */
      readonly key: string;
      /** The first result that no order explains, with the operations around it. */
      readonly explanation: string;
    }
  /** The search of this key reached `maxSteps`, so there is no verdict. */
  | { readonly kind: 'gave-up'; readonly key: string; readonly steps: number };

export const LINEARIZE_STEPS_MAX = 2_000_000;
const EXPLAINED_OPERATIONS_MAX = 12;

/**
 * Checks a history for linearizability. Each key may take `maxSteps` steps, and the explanation of a violation as many
 * again.
 */
export function checkLinearizable<State, Op, Result>(
  model: Model<State, Op, Result>,
  history: readonly Operation<Op, Result>[],
  maxSteps: number = LINEARIZE_STEPS_MAX,
): Verdict {
  let steps = 0;
  let gaveUp: string | null = null;
  for (const [key, operations] of smallestFirst(model, history)) {
    const found = search(model, operations, maxSteps);
    steps += found.steps;
    if (found.kind === 'no-order')
      return { kind: 'not-linearizable', key, explanation: explain(model, operations, maxSteps) };
    if (found.kind === 'gave-up') gaveUp ??= key;
  }
  return gaveUp === null ? { kind: 'linearizable', steps } : { kind: 'gave-up', key: gaveUp, steps };
}

function smallestFirst<State, Op, Result>(
  model: Model<State, Op, Result>,
  history: readonly Operation<Op, Result>[],
): [string, Operation<Op, Result>[]][] {
  const byKey = new Map<string, Operation<Op, Result>[]>();
  for (const operation of history) {
    const key = model.keyOf(operation.op);
    const operations = byKey.get(key);
    if (operations === undefined) byKey.set(key, [operation]);
    else operations.push(operation);
  }
  return [...byKey].toSorted(([, a], [, b]) => a.length - b.length);
}

/** A step of the search: the completed operations, the state after them, and the possible next operations. */
interface Node<State> {
  readonly state: State;
  /** The operation that led here; -1 at the start. */
  readonly operation: number;
  readonly candidates: readonly number[];
  /** The index of the next candidate to try. */
  next: number;
}

interface SearchResult {
  readonly kind: 'order-found' | 'no-order' | 'gave-up';
  readonly steps: number;
}

/**
 * Searches depth first. An order is found when all operations with a known outcome are completed; the others may never
 * have happened.
 */
function search<State, Op, Result>(
  model: Model<State, Op, Result>,
  history: readonly Operation<Op, Result>[],
  maxSteps: number,
): SearchResult {
  const operations = history.toSorted((a, b) => a.calledAt - b.calledAt);
  const pending = new PendingSet(operations);
  const seen = new Set<string>();
  const nodeOf = (state: State, operation: number): Node<State> => {
    const candidates = pending.candidates();
    const read = candidates.find((index) => isFittingRead(model, state, operations[index]));
    return { state, operation, candidates: read === undefined ? candidates : [read], next: 0 };
  };
  const path = [nodeOf(model.initial, -1)];
  let steps = 0;
  while (!pending.isKnownDone) {
    const node = path.at(-1);
    if (node === undefined) return { kind: 'no-order', steps };
    if (steps === maxSteps) return { kind: 'gave-up', steps };
    steps++;
    const index = node.candidates[node.next++];
    if (index === undefined) {
      path.pop();
      if (node.operation >= 0) pending.undo(node.operation);
      continue;
    }
    const after = tryNext(model, node.state, operations[index]);
    if (after === null) continue;
    const parent = path.at(-2);
    if (parent !== undefined && operations[node.operation]?.returned === null) {
      const without = tryNext(model, parent.state, operations[index]);
      if (without !== null && model.stateKey(without.state) === model.stateKey(after.state)) continue;
    }
    pending.do(index);
    const known = `${pending.key()}${model.stateKey(after.state)}`;
    if (seen.has(known)) {
      pending.undo(index);
      continue;
    }
    seen.add(known);
    path.push(nodeOf(after.state, index));
  }
  return { kind: 'order-found', steps };
}

/**
 * Returns the state after an operation, or null if the operation would have returned something else in this state. An
 * operation with an unknown outcome that changes nothing can be ignored.
 */
function tryNext<State, Op, Result>(
  model: Model<State, Op, Result>,
  state: State,
  operation: Operation<Op, Result> | undefined,
): { readonly state: State } | null {
  if (operation === undefined) return null;
  const after = model.step(state, operation.op);
  const { returned } = operation;
  const fits =
    returned === null
      ? model.stateKey(after.state) !== model.stateKey(state)
      : model.isSameResult(after.result, returned.result);
  return fits ? after : null;
}

function isFittingRead<State, Op, Result>(
  model: Model<State, Op, Result>,
  state: State,
  operation: Operation<Op, Result> | undefined,
): boolean {
  if (operation?.returned == null || !model.isRead(operation.op, operation.returned.result)) return false;
  return tryNext(model, state, operation) !== null;
}

/** The operations that are not completed yet, by their position in the order of calls. */
class PendingSet {
  readonly #operations: readonly Operation<unknown, unknown>[];
  /** One bit for each completed operation. */
  readonly #done: Uint16Array;
  /** All operations before this one are completed or have an unknown outcome. */
  #first = 0;
  readonly #unknown: readonly number[];
  #knownLeft: number;

  constructor(operations: readonly Operation<unknown, unknown>[]) {
    this.#operations = operations;
    this.#done = new Uint16Array(Math.ceil(operations.length / 16));
    this.#unknown = operations.flatMap(({ returned }, index) => (returned === null ? [index] : []));
    this.#knownLeft = operations.length - this.#unknown.length;
    this.#skipDone();
  }

  get isKnownDone(): boolean {
    return this.#knownLeft === 0;
  }

  do(index: number): void {
    this.#flip(index);
    this.#skipDone();
  }

  undo(index: number): void {
    this.#flip(index);
    if (this.#isKnown(index)) this.#first = Math.min(this.#first, index);
  }

  /** A string that identifies the set. */
  key(): string {
    return String.fromCharCode(...this.#done);
  }

  /**
   * The operations that may be next: those that were called before any pending one returned. Operations with unknown
   * outcomes come last, because most of them never happened.
   */
  candidates(): number[] {
    const known: number[] = [];
    let firstReturn = Number.POSITIVE_INFINITY;
    for (let index = this.#first; index < this.#operations.length; index++) {
      const operation = this.#operations[index];
      if (operation === undefined || operation.calledAt > firstReturn) break;
      if (operation.returned === null || this.#isDone(index)) continue;
      known.push(index);
      firstReturn = Math.min(firstReturn, operation.returned.at);
    }
    const unknown = this.#unknown.filter((index) => {
      return !this.#isDone(index) && (this.#operations[index]?.calledAt ?? 0) <= firstReturn;
    });
    return [...known, ...unknown];
  }

  #flip(index: number): void {
    const bit = 1 << (index & 15);
    const word = (this.#done[index >> 4] ?? 0) ^ bit;
    this.#done[index >> 4] = word;
    if (this.#isKnown(index)) this.#knownLeft += (word & bit) === 0 ? 1 : -1;
  }

  #skipDone(): void {
    while (this.#first < this.#operations.length) {
      if (this.#isKnown(this.#first) && !this.#isDone(this.#first)) break;
      this.#first++;
    }
  }

  #isDone(index: number): boolean {
    return (((this.#done[index >> 4] ?? 0) >> (index & 15)) & 1) === 1;
  }

  #isKnown(index: number): boolean {
    return this.#operations[index]?.returned !== null;
  }
}

/**
 * Finds the first result that no order explains. Each part of a linearizable history up to some time is linearizable
 * too, so a binary search finds it.
 */
function explain<State, Op, Result>(
  model: Model<State, Op, Result>,
  operations: readonly Operation<Op, Result>[],
  maxSteps: number,
): string {
  const returns = operations
    .flatMap(({ returned }) => (returned === null ? [] : [returned.at]))
    .toSorted((a, b) => a - b);
  let steps = 0;
  let explained = 0;
  let unexplained = returns.length;
  while (unexplained - explained > 1) {
    const middle = (explained + unexplained) >> 1;
    const result = search(model, upTo(operations, returns[middle - 1] ?? 0), maxSteps - steps);
    steps += result.steps;
    if (result.kind === 'gave-up') break;
    if (result.kind === 'order-found') explained = middle;
    else unexplained = middle;
  }
  const at = returns[unexplained - 1] ?? 0;
  const culprits = operations.filter(({ returned }) => returned?.at === at);
  const others = upTo(operations, at).filter((operation) => !culprits.includes(operation));
  const lines = others
    .toSorted((a, b) => a.calledAt - b.calledAt)
    .slice(-EXPLAINED_OPERATIONS_MAX)
    .map((operation) => describe(model, operation));
  return [
    'no order of the operations explains',
    ...culprits.map((operation) => `  ${describe(model, operation)}`),
    'with these before it or at the same time',
    ...lines.map((line) => `  ${line}`),
  ].join('\n');
}

/** The history as it was known at `time`. */
function upTo<Op, Result>(
  operations: readonly Operation<Op, Result>[],
  time: number,
): readonly Operation<Op, Result>[] {
  return operations
    .filter(({ calledAt }) => calledAt <= time)
    .map((operation) => {
      const { returned } = operation;
      return returned !== null && returned.at > time ? { ...operation, returned: null } : operation;
    });
}

function describe<State, Op, Result>(
  model: Model<State, Op, Result>,
  { client, op, calledAt, returned }: Operation<Op, Result>,
): string {
  const until = returned === null ? 'unknown' : `${returned.at}`;
  return `[${calledAt}, ${until}] ${client}: ${model.describe(op, returned?.result)}`;
}

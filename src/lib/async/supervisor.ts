/**
 * Routes the exceptions of a feature, including those of its background work, to that feature's supervisor. Each Worker
 * and each guard (see `createGuard`) that is created during `supervise` reports to that supervisor, so constructors
 * need not pass it on.
 */

export interface Supervisor {
  readonly onFailure: (error: unknown) => void;
  readonly workers: { readonly error: unknown; close(): Promise<void> }[];
}

const BUILT_IN_ERRORS: readonly unknown[] = [Error, TypeError, RangeError, ReferenceError, SyntaxError];
/**
 * Node's error codes for a wrong call, which count as bugs. Its other codes may stand for the host's state, such as a
 * file that is too large.
 */
const WRONG_CALLS: readonly unknown[] = [
  'ERR_BUFFER_OUT_OF_BOUNDS',
  'ERR_INVALID_ARG_TYPE',
  'ERR_OUT_OF_RANGE',
];

let current: Supervisor | null = null;

/**
 * Calls `create`, which must be synchronous. Its exceptions go to the supervisor, as do those of the Workers
 * and guards that it creates.
 */
export function supervise(supervisor: Supervisor | null, create: () => void): void {
  const outer = current;
  current = supervisor;
  try {
    createGuard()(create);
  } finally {
    current = outer;
  }
}

export function currentSupervisor(): Supervisor | null {
  return current;
}

/**
 * Returns a guard: a function that runs a task, and passes its exception or rejection to the supervisor. For callbacks
 * of timers and sockets, and for promises that nobody awaits. Without a supervisor it catches nothing.
 */
export function createGuard(supervisor: Supervisor | null = current): (task: () => unknown) => void {
  if (supervisor === null) return (task) => void task();
  return (task) => {
    try {
      const result = task();
      if (result instanceof Promise) result.catch(supervisor.onFailure);
    } catch (error) {
      supervisor.onFailure(error);
    }
  };
}

/**
 * Whether an error is a fault of this program. Errors that the host causes have their own class, or a `code` as in
 * Node.
 */
export function isBug(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  return 'code' in error ? WRONG_CALLS.includes(error.code) : BUILT_IN_ERRORS.includes(error.constructor);
}

/** Limits an error handler to faults of the host. A bug is thrown again, so that the supervisor gets it. */
export function unlessBug(onError: (error: unknown) => void): (error: unknown) => void {
  return (error) => {
    if (isBug(error)) throw error;
    onError(error);
  };
}

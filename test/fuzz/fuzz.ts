/**
 * Attacks targets with mutated inputs, as many at a time as there are cores. A thread that runs one input for too long,
 * or that needs more memory than any of these inputs is worth, has failed.
 */
import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import { type Failure, failureOf, type Order, targetOf } from './attack.ts';

/** The time after which one input counts as a hang. Inputs take microseconds; the margin is for a busy machine. */
const HANG_MS = 60_000;
const HEAP_MB = 256;

export interface Campaign {
  readonly targets: readonly string[];
  readonly seed: number;
  /** The number of inputs for each target. */
  readonly inputs: number;
}

/** The first failure of each target that has one. */
export async function fuzz(
  { targets, seed, inputs }: Campaign,
  told: (target: string) => void,
): Promise<Failure[]> {
  const failures: Failure[] = [];
  const left = [...targets];
  const work = async (): Promise<void> => {
    for (let target = left.shift(); target !== undefined; target = left.shift()) {
      const failure = await attackInThread({ target, seed, inputs, progress: new SharedArrayBuffer(8) });
      if (failure !== null) failures.push(failure);
      told(target);
    }
  };
  await Promise.all(Array.from({ length: availableParallelism() }, work));
  return failures;
}

function attackInThread(order: Order): Promise<Failure | null> {
  const worker = new Worker(new URL('./attack.js', import.meta.url), {
    workerData: order,
    resourceLimits: { maxOldGenerationSizeMb: HEAP_MB },
  });
  const numbers = new Int32Array(order.progress);
  const failure = (error: unknown): Failure => failureOf(targetOf(order.target), numbers[0] ?? 0, error);
  return new Promise((resolve) => {
    let seen = -1;
    const watch = setInterval(() => {
      const done = Atomics.load(numbers, 1);
      if (done === seen) end(failure(new Error(`it still runs after ${HANG_MS} ms`)));
      seen = done;
    }, HANG_MS);
    const end = (result: Failure | null): void => {
      clearInterval(watch);
      void worker.terminate();
      resolve(result);
    };
    worker.once('message', end);
    worker.once('error', (error) => end(failure(error)));
  });
}

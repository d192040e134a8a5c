/**
 * Runs targets against mutated inputs, in one worker thread for each core. An input that throws, hangs or needs too much
 * memory is a failure. It ends only its thread, and shared memory still holds its seed.
 */
import { once } from 'node:events';
import { availableParallelism } from 'node:os';
import { parentPort, Worker, workerData } from 'node:worker_threads';
import { AGENT_TARGETS } from './agent-targets.ts';
import { KERNEL_TARGETS } from './kernel-targets.ts';
import { mutate, randomFrom } from './mutate.ts';
import { RAFT_TARGETS } from './raft-targets.ts';
import type { Target } from './target.ts';

/** Every decoder of untrusted bytes. Add a new one to the list for the source of its bytes. */
export const TARGETS: readonly Target[] = [...RAFT_TARGETS, ...KERNEL_TARGETS, ...AGENT_TARGETS];

/** The time after which one input counts as a hang. Inputs take microseconds; the margin is for a busy machine. */
const HANG_MS = 60_000;
const HEAP_MB = 256;

export interface Campaign {
  readonly targets: readonly string[];
  /** The seed of the first input. Each further input has the next seed. */
  readonly seed: number;
  /** The number of inputs for each target. */
  readonly inputs: number;
}

export interface Failure {
  readonly target: string;
  /** The seed that makes the same input again. */
  readonly seed: number;
  /** The first 512 bytes of the input, in hexadecimal. */
  readonly input: string;
  readonly error: string;
}

/** Returns the first failure of each target that has one. Calls `onDone` after each target. */
export async function fuzz(
  { targets, seed, inputs }: Campaign,
  onDone: (target: string) => void,
): Promise<Failure[]> {
  const failures: Failure[] = [];
  const left = [...targets];
  const work = async (): Promise<void> => {
    // A thread serves many targets, because loading them costs more than running one.
    let thread: Thread | null = null;
    for (let target = left.shift(); target !== undefined; target = left.shift()) {
      thread ??= new Thread(seed, inputs);
      const failure = await thread.run(target);
      if (failure !== null) {
        failures.push(failure);
        await thread.stop();
        thread = null;
      }
      onDone(target);
    }
    await thread?.stop();
  };
  await Promise.all(Array.from({ length: availableParallelism() }, work));
  return failures;
}

interface ThreadData extends Omit<Campaign, 'targets'> {
  /** Shared memory with one number: the seed of the input that is running. */
  readonly running: Int32Array;
}

/** A worker thread as the main thread sees it. The thread loads this file and calls `serve`. */
class Thread {
  readonly #running = new Int32Array(new SharedArrayBuffer(4));
  readonly #worker: Worker;

  constructor(seed: number, inputs: number) {
    this.#worker = new Worker(new URL(import.meta.url), {
      workerData: { seed, inputs, running: this.#running } satisfies ThreadData,
      resourceLimits: { maxOldGenerationSizeMb: HEAP_MB },
    });
  }

  /** Runs all inputs of one target. After a failure the thread cannot be used any more. */
  async run(name: string): Promise<Failure | null> {
    const target = targetOf(name);
    let watch: NodeJS.Timeout | undefined;
    const hang = new Promise<never>((_, reject) => {
      let before: number | null = null;
      watch = setInterval(() => {
        const seed = Atomics.load(this.#running, 0);
        if (seed === before) reject(new Error(`it still runs after ${HANG_MS} ms`));
        before = seed;
      }, HANG_MS);
    });
    try {
      this.#worker.postMessage(name);
      await Promise.race([once(this.#worker, 'message'), hang]);
      return null;
    } catch (error) {
      const seed = Atomics.load(this.#running, 0);
      const input = inputOf(target, seed).subarray(0, 512).toString('hex');
      return { target: name, seed, input, error: error instanceof Error ? `${error.stack}` : String(error) };
    } finally {
      clearInterval(watch);
    }
  }

  async stop(): Promise<void> {
    await this.#worker.terminate();
  }
}

/** Runs one target inside a worker thread. An error ends the thread, and the main thread receives it. */
function serve(target: Target, { seed: first, inputs, running }: ThreadData): void {
  for (const valid of target.corpus) target.run(Buffer.from(valid));
  const { stackTraceLimit } = Error;
  for (let seed = first; seed < first + inputs; seed++) {
    Atomics.store(running, 0, seed);
    // Most inputs are refused by an error, whose stack would cost more than the decoding.
    Error.stackTraceLimit = 0;
    try {
      target.run(inputOf(target, seed));
    } catch (error) {
      Error.stackTraceLimit = stackTraceLimit;
      target.run(inputOf(target, seed)); // throws again, with a stack
      throw error;
    }
  }
  Error.stackTraceLimit = stackTraceLimit;
  parentPort?.postMessage('done');
}

/** The input for a seed. One in eight keeps its wrong checksums. */
function inputOf(target: Target, seed: number): Buffer {
  const random = randomFrom(seed);
  const input = mutate(target.corpus, random);
  return target.repair === undefined || random(8) === 0 ? input : target.repair(input);
}

function targetOf(name: string): Target {
  const target = TARGETS.find((one) => one.name === name);
  if (target === undefined) throw new Error(`no target is called ${name}`);
  return target;
}

if (workerData?.running instanceof Int32Array)
  parentPort?.on('message', (name: string) => serve(targetOf(name), workerData));

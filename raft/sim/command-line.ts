/**
 * The command line of the simulator (see USAGE), for programs that bring their own state machine. Seeds are independent of
 * each other; each worker thread takes the next one when it is done.
 */

import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { availableParallelism } from 'node:os';
import { parseArgs } from 'node:util';
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads';
import { type SimulationOptions, type SimulationResult, simulate, type Violation } from './simulate.ts';

/** The workload that a seed runs. Recreated for each seed, so it may collect data during the run. */
export type Workload = Omit<SimulationOptions, 'seed' | 'ticks' | 'onTrace'>;

const USAGE = `Options:
  --seed N       run one seed and print its trace
  --seed-base N  the first of a range of seeds, which run on all cores (default 1)
  --seeds N      the number of seeds in the range (default 100)
  --ticks N      the length of the phase with faults (default 2000)
  --json         print the report as JSON
The exit code is 1 if a rule was broken.`;

const OPTIONS = {
  seed: { type: 'string' },
  'seed-base': { type: 'string', default: '1' },
  seeds: { type: 'string', default: '100' },
  ticks: { type: 'string', default: '2000' },
  json: { type: 'boolean', default: false },
  help: { type: 'boolean', default: false },
} as const;

interface Range {
  readonly base: number;
  readonly seeds: number;
  readonly ticks: number;
}

/**
 * Runs the whole program and sets the exit code. Call it as `await runSimulator(import.meta.url, workloadOf)` in a file
 * that does nothing else, because every worker thread loads that file again.
 */
export async function runSimulator(
  entry: string,
  workloadOf: (seed: number) => Workload = () => ({}),
): Promise<void> {
  if (isMainThread) await main(entry, workloadOf);
  else serve(workloadOf, workerData.ticks);
}

function serve(workloadOf: (seed: number) => Workload, ticks: number): void {
  parentPort?.on('message', (seed: number) => {
    parentPort?.postMessage(simulate({ ...workloadOf(seed), seed, ticks }));
  });
}

async function main(entry: string, workloadOf: (seed: number) => Workload): Promise<void> {
  // A trace is often read through `head`, which closes the pipe early.
  process.stdout.on('error', (error: NodeJS.ErrnoException) => {
    if (error.code !== 'EPIPE') throw error;
  });
  const values = readOptions();
  if (values.help) return print(USAGE);
  const ticks = wholeNumber('ticks', values.ticks);
  const report =
    values.seed === undefined
      ? await runRange(entry, {
          base: wholeNumber('seed-base', values['seed-base']),
          seeds: wholeNumber('seeds', values.seeds),
          ticks,
        })
      : runOne(workloadOf, wholeNumber('seed', values.seed), ticks, !values.json);
  if (values.json) print(JSON.stringify(report));
  else show(report);
  process.exitCode = report.violations.length === 0 ? 0 : 1;
}

function runOne(
  workloadOf: (seed: number) => Workload,
  seed: number,
  ticks: number,
  traced: boolean,
): Report {
  const startedAt = performance.now();
  const builder = new ReportBuilder();
  builder.add(simulate({ ...workloadOf(seed), seed, ticks, ...(traced && { onTrace: print }) }));
  return builder.finish(performance.now() - startedAt);
}

async function runRange(entry: string, { base, seeds, ticks }: Range): Promise<Report> {
  const startedAt = performance.now();
  const builder = new ReportBuilder();
  let next = base;
  const work = async (): Promise<void> => {
    const worker = new Worker(new URL(entry), { workerData: { ticks } });
    while (next < base + seeds) {
      worker.postMessage(next++);
      const [result] = (await once(worker, 'message')) as [SimulationResult];
      builder.add(result);
    }
    await worker.terminate();
  };
  await Promise.all(Array.from({ length: Math.min(availableParallelism(), seeds) }, work));
  return builder.finish(performance.now() - startedAt);
}

function show(report: Report): void {
  const { seeds, steps, committed, violations, faults, traceHash, wallMs } = report;
  print(
    `${seeds} seeds, ${steps} steps, ${committed} entries committed, ${wallMs} ms, trace hash ${traceHash}`,
  );
  print(
    Object.entries(faults)
      .map(([kind, count]) => `${kind} ${count}`)
      .join(', '),
  );
  for (const { seed, time, message } of violations) print(`seed ${seed} at ${time} ms: ${message}`);
  print(`${violations.length} violations`);
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

function readOptions(): ReturnType<typeof parseArgs<{ options: typeof OPTIONS }>>['values'] {
  try {
    return parseArgs({ options: OPTIONS }).values;
  } catch (error) {
    return exitWithUsage(error instanceof Error ? error.message : String(error));
  }
}

function wholeNumber(name: string, text: string): number {
  const n = Number(text);
  if (/^\d+$/.test(text) && Number.isSafeInteger(n)) return n;
  return exitWithUsage(`--${name} must be a whole number, not "${text}"`);
}

function exitWithUsage(mistake: string): never {
  process.stderr.write(`${mistake}\n${USAGE}\n`);
  process.exit(2);
}

export interface Report {
  readonly seeds: number;
  /** The number of inputs that the Raft cores handled: messages, timer ticks and write confirmations. */
  readonly steps: number;
  readonly committed: number;
  readonly violations: readonly (Violation & { readonly seed: number })[];
  /** How often each kind of fault happened. */
  readonly faults: Readonly<Record<string, number>>;
  /** A hash of all traces in the order of the seeds. The same on every machine and every version of Node. */
  readonly traceHash: string;
  readonly wallMs: number;
}

/** Builds a Report from the results of single seeds, which may arrive in any order. */
export class ReportBuilder {
  readonly #violations: (Violation & { seed: number })[] = [];
  readonly #faults = new Map<string, number>();
  readonly #hashes = new Map<number, string>();
  #steps = 0;
  #committed = 0;

  add({ seed, steps, committed, faults, traceHash, violation }: SimulationResult): void {
    this.#steps += steps;
    this.#committed += committed;
    for (const [kind, count] of Object.entries(faults)) {
      this.#faults.set(kind, (this.#faults.get(kind) ?? 0) + count);
    }
    this.#hashes.set(seed, traceHash);
    if (violation !== null) this.#violations.push({ seed, ...violation });
  }

  finish(wallMs: number): Report {
    const hash = createHash('sha256');
    for (const [seed, trace] of [...this.#hashes].sort(([a], [b]) => a - b))
      hash.update(`${seed} ${trace}\n`);
    return {
      seeds: this.#hashes.size,
      steps: this.#steps,
      committed: this.#committed,
      violations: this.#violations.toSorted((a, b) => a.seed - b.seed),
      faults: Object.fromEntries([...this.#faults].sort(([a], [b]) => (a < b ? -1 : 1))),
      traceHash: hash.digest('hex'),
      wallMs: Math.round(wallMs),
    };
  }
}

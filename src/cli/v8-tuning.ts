/**
 * Tunes V8 for an agent. Most agents are idle for months and should be small; one in a large cluster should be quick. So an
 * agent runs without the optimising compiler and with a small heap, until it is busy for the first time. The flags are set
 * at run time, after the program is loaded, because any V8 flag invalidates the compile cache of Node's own modules.
 */
import { setFlagsFromString } from 'node:v8';
import { untilTick } from '../../raft/tick.ts';
import { CpuBudget } from '../lib/cpu-budget.ts';

const FLAGS = {
  /** The optimising compiler slows a start, and takes 8 MB to save an idle agent a fifth of a percent of a core. */
  starting: ['--no-opt'],
  /** A small heap would slow a start too. */
  idle: ['--optimize-for-size', '--semi-space-growth-factor=1'],
  /** With a young generation that cannot grow, an agent among 500 hosts spends a third of its time collecting garbage. */
  busy: ['--opt', '--optimize-for-size', '--semi-space-growth-factor=2'],
} as const;

const CHECK_MS = 1_000;
/** An agent counts as busy once it has used more CPU time than this. A start and a few joins take less. */
const IDLE_CPU = { share: 0.05, burstMs: 2_000 };

export class V8Tuning {
  #isBusy = false;

  constructor() {
    setFlags(FLAGS.starting);
    void this.#tuneOnceBusy();
  }

  /** To be called when the agent is ready. */
  endStart(): void {
    if (!this.#isBusy) setFlags(FLAGS.idle);
  }

  async #tuneOnceBusy(): Promise<void> {
    const cpu = new CpuBudget(IDLE_CPU);
    while (cpu.waitMs === 0) await cpu.charge(nextCheck);
    this.#isBusy = true;
    setFlags(FLAGS.busy);
  }
}

/** Resolves after CHECK_MS, without keeping the process alive. */
function nextCheck(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, untilTick(CHECK_MS)).unref());
}

function setFlags(flags: readonly string[]): void {
  for (const flag of flags) setFlagsFromString(flag);
}

/**
 * Tunes V8 for an agent. Most agents are idle for months and should be small; one in a large cluster should be quick. So an
 * agent runs without the optimising compiler and with a small heap, until it is busy for the first time. The flags are set
 * at run time, after the program is loaded, because any V8 flag invalidates the compile cache of Node's own modules.
 */
import { setFlagsFromString } from 'node:v8';
import { untilTick } from '../../raft/tick.ts';

const FLAGS = {
  /** The optimising compiler slows a start, and takes 8 MB to save an idle agent a fifth of a percent of a core. */
  starting: ['--no-opt'],
  /** A small heap would slow a start too. */
  idle: ['--optimize-for-size', '--semi-space-growth-factor=1'],
  /** With a young generation that cannot grow, an agent among 500 hosts spends a third of its time collecting garbage. */
  busy: ['--opt', '--optimize-for-size', '--semi-space-growth-factor=2'],
} as const;

const CHECK_MS = 1_000;
/** An agent counts as busy once it has used this share of a core, and BURST_MS more. A start and a few joins take less. */
const BUSY_SHARE = 0.05;
const BURST_MS = 2_000;

export class V8Tuning {
  #isBusy = false;

  constructor() {
    setFlags(FLAGS.starting);
    this.#checkLater(BURST_MS);
  }

  /** To be called when the agent is ready. */
  endStart(): void {
    if (!this.#isBusy) setFlags(FLAGS.idle);
  }

  /** `creditMs` is the CPU time that the agent may still use at once. */
  #checkLater(creditMs: number): void {
    const before = process.cpuUsage();
    setTimeout(() => {
      const { user, system } = process.cpuUsage(before);
      const leftMs = Math.min(BURST_MS, creditMs + BUSY_SHARE * CHECK_MS) - (user + system) / 1_000;
      this.#isBusy = leftMs < 0;
      if (this.#isBusy) setFlags(FLAGS.busy);
      else this.#checkLater(leftMs);
    }, untilTick(CHECK_MS)).unref();
  }
}

function setFlags(flags: readonly string[]): void {
  for (const flag of flags) setFlagsFromString(flag);
}

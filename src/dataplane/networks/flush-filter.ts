/**
 * Keeps named networks closed while their isolation table is missing, as after `nft flush ruleset`. The table stamps the
 * packets that it lets into a network's bridge, and an eBPF filter on the bridge drops all other forwarded packets.
 *
 * Another program can forward packets past the table, as a flowtable does, or erase the stamp. The filter must not cut
 * that traffic, so it turns itself off once it has dropped a packet while the table was intact.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import type { Outcome } from '../../linux/firewall/outcome.ts';
import { type Kernel, KernelError } from '../../linux/kernel.ts';
import { BpfError } from '../../linux/syscalls/ebpf.ts';
import type { System } from '../../linux/system.ts';
import { isNetworkBridge } from '../firewall/rules/networks/bridge-filter.ts';

/** How often the drop counter is read. */
const CHECK_MS = 1_000;
/** How long a packet from before a repair can still reach the filter, because it has waited for ARP. */
const LATE_PACKETS_MS = 3_000;
/** How long the kernel may take to report a flush that is already in effect. */
const LATE_EVENTS_MS = 500;

type Filter = ReturnType<System['openStampFilter']>;

export class FlushFilter {
  readonly #kernel: Pick<Kernel, 'interfaces'>;
  readonly #open: System['openStampFilter'];
  readonly #wake: (delayMs: number) => void;
  #running: { readonly filter: Filter; readonly checker: Worker } | null = null;
  #knownDrops = 0;
  /** When a drop was noted that no change of the rules has explained yet. */
  #unexplainedSinceMs: number | null = null;
  #repairedAtMs = Number.NEGATIVE_INFINITY;
  #isBypassed = false;
  /** Why the kernel does not take the filter; null if it does. */
  #refusal: string | null = null;

  /** `wake` schedules a pass of the firewall. */
  constructor(
    kernel: Pick<Kernel, 'interfaces'>,
    open: System['openStampFilter'],
    wake: (delayMs: number) => void,
  ) {
    this.#kernel = kernel;
    this.#open = open;
    this.#wake = wake;
  }

  get problems(): readonly Problem[] {
    if (!this.#isBypassed && this.#refusal === null) return [];
    return [problem('named-networks-open-in-flush', { reason: this.#refusal })];
  }

  /** Notes new drops. The pass of the firewall that follows shows whether the table was missing. */
  beforePass(): void {
    const drops = this.#drops;
    const nowMs = performance.now();
    if (drops !== this.#knownDrops && nowMs > this.#repairedAtMs + LATE_PACKETS_MS)
      this.#unexplainedSinceMs ??= nowMs;
    this.#knownDrops = drops;
  }

  /**
   * Attaches the filter to the bridges. `hasTable` tells whether the kernel has accepted the isolation table. If not, the
   * filter stays as it is: an earlier agent's table may not stamp, and a missing table protects nothing.
   */
  async afterPass(outcome: Outcome, hasTable: boolean): Promise<void> {
    const nowMs = performance.now();
    if (outcome === 'repaired') this.#repairedAtMs = nowMs;
    if (outcome !== 'unchanged' || !hasTable) {
      this.#knownDrops = this.#drops;
      this.#unexplainedSinceMs = null;
    }
    if (this.#unexplainedSinceMs !== null) {
      const leftMs = this.#unexplainedSinceMs + LATE_EVENTS_MS - nowMs;
      if (leftMs > 0) this.#wake(leftMs);
      else this.#isBypassed = true;
    }
    if (hasTable) await this.#attach();
  }

  /** Removes the filter. A later pass attaches it again. Rejects with a KernelError. */
  async remove(): Promise<void> {
    const running = this.#running;
    this.#running = null;
    this.#refusal = null;
    this.#knownDrops = 0;
    this.#unexplainedSinceMs = null;
    await running?.checker.close();
    await running?.filter.close();
  }

  get #drops(): number {
    return this.#running?.filter.drops() ?? 0;
  }

  async #attach(): Promise<void> {
    const { links } = await this.#kernel.interfaces();
    const bridges = links.filter(({ name }) => isNetworkBridge(name)).map(({ index }) => index);
    try {
      if (this.#isBypassed || bridges.length === 0) return await this.remove();
      this.#running ??= this.#start();
      await this.#running.filter.attachTo(bridges);
      this.#refusal = null;
    } catch (error) {
      if (!(error instanceof BpfError || error instanceof KernelError)) throw error;
      // Leave out the verifier's log.
      if (!this.#isBypassed) this.#refusal = error.message.replace(/\n.*/s, '');
    }
  }

  #start(): { readonly filter: Filter; readonly checker: Worker } {
    const filter = this.#open();
    const run = async (): Promise<void> => {
      if (this.#drops !== this.#knownDrops) this.#wake(0);
    };
    return { filter, checker: new Worker({ run, intervalMs: CHECK_MS, onError: rethrow }) };
  }
}

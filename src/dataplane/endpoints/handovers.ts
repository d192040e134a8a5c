/**
 * Keeps the nftables table of handover-table.ts in the kernel during contested moves. A move changes a WireGuard
 * peer's endpoint, and is contested if packets in flight have undone an earlier attempt.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { Worker } from '../../lib/async/worker.ts';
import { systemReason } from '../../lib/errors.ts';
import type { TableClaim } from '../../linux/firewall/nft/nft-tables.ts';
import { HANDOVER_MS, handoverTables } from './handover-table.ts';
import type { Move } from './peer-search.ts';

export class Handovers implements AsyncDisposable {
  readonly #claim: TableClaim;
  /** Writes the table. A run never fails, because errors go to `problems`. */
  readonly #worker = new Worker({ run: () => this.#write(), onError: () => undefined });
  /** The moves in the table, by public key. A move expires HANDOVER_MS after it is first written. */
  readonly #moves = new Map<string, { readonly move: Move; endsAtMs: number | null }>();
  #port = 0;
  #problems: readonly Problem[] = [];

  constructor(claim: TableClaim) {
    this.#claim = claim;
  }

  /**
   * Why the handover table could not be written. Traffic then stays on the old, working endpoint, and the
   * move is retried.
   */
  get problems(): readonly Problem[] {
    return this.#problems;
  }

  add(move: Move, port: number): void {
    this.#port = port;
    this.#moves.set(move.publicKey, { move, endsAtMs: null });
    this.#worker.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#worker.close();
    if (this.#moves.size > 0) await this.#claim.set([]);
  }

  async #write(): Promise<void> {
    for (const [publicKey, { endsAtMs }] of this.#moves)
      if (endsAtMs !== null && endsAtMs <= performance.now()) this.#moves.delete(publicKey);
    const written = [...this.#moves.values()];
    await this.#claim.set(
      handoverTables(
        written.map(({ move }) => move),
        this.#port,
      ),
    );
    const { error } = this.#claim;
    if (written.length > 0)
      this.#problems =
        error === null ? [] : [problem('handover-rules-failed', { reason: systemReason(error) })];
    for (const entry of written) entry.endsAtMs ??= performance.now() + HANDOVER_MS;
    // Node's timers may fire a millisecond early.
    if (written.length > 0) this.#worker.wake(HANDOVER_MS + 2);
  }
}

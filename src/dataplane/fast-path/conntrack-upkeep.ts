/**
 * Repairs the conntrack entries of cached TCP connections that have fallen idle or were reset, because
 * conntrack has missed their packets (conntrack-bypass.ts). Time is divided into rounds, and each cached flow
 * records the round in which the firewall last accepted one of its packets (its last verdict). A connection
 * that is busy, or closes normally, needs no repair.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';
import { ConntrackBypass, readTcpTimeouts } from '../../linux/netlink/conntrack/conntrack-bypass.ts';
import type { FlowCache } from './flow-cache.ts';

/** Runs the repairs, round by round. The constructor and the methods throw a NetlinkError or a BpfError. */
export class ConntrackUpkeep implements AsyncDisposable {
  readonly #cache: FlowCache;
  readonly #conntrack = new ConntrackBypass();
  #round = 0;
  #ordinaryPackets = 0;
  #hadVerdicts = false;

  constructor(cache: FlowCache) {
    this.#cache = cache;
  }

  /** Repairs the connections that had a verdict in the previous round, but none in the one that ends now. */
  async endRound(): Promise<void> {
    if (this.#hadVerdicts) await this.#repair([this.#round - 1]);
    this.#cache.startRound(++this.#round);
    // Only packets on the ordinary (uncached) path get a verdict, so if their count is unchanged, the round had no
    // verdicts.
    const { ordinaryPackets } = this.#cache.packets();
    this.#hadVerdicts = ordinaryPackets !== this.#ordinaryPackets;
    this.#ordinaryPackets = ordinaryPackets;
  }

  /** Repairs all remaining connections. The programs must have stopped forwarding before. */
  async [Symbol.asyncDispose](): Promise<void> {
    using _conntrack = this.#conntrack;
    await this.#repair([this.#round - 1, this.#round]);
  }

  async #repair(rounds: readonly number[]): Promise<void> {
    const timeouts = await readTcpTimeouts();
    for (const batch of this.#cache.tcpFlowsOf(rounds)) {
      for (const { tuple, isReset } of batch) {
        if (isReset) this.#conntrack.close(tuple, timeouts);
        else this.#conntrack.settle(tuple, timeouts);
      }
      await nextTurn();
    }
  }
}

/**
 * Changes the membership and transfers the leadership while faults happen. A change is requested again until a leader
 * confirms it, which is safe because a repeated change has no effect.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { ConfigurationOutcome, TransferOutcome } from '../../../raft/index.ts';
import type { Random } from '../../../raft/sim/random.ts';
import type { MemberState, Membership, Request } from '../../support/linearizability/protocol.ts';
import type { Cluster } from './cluster.ts';

const RETRY_MS = 50;
const HAND_OVER_EVERY_MS = 1_500;

export class Operator {
  readonly #cluster: Cluster;
  readonly #random: Random;

  constructor(cluster: Cluster, random: Random) {
    this.#cluster = cluster;
    this.#random = random;
  }

  /** Applies the changes one after the other. */
  async change(steps: readonly Membership[]): Promise<void> {
    for (const step of steps) {
      while (!(await this.#isDone(step))) await delay(RETRY_MS);
    }
  }

  async handOverNowAndThen(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const pauseMs = HAND_OVER_EVERY_MS * (0.5 + this.#random.next());
      await delay(pauseMs, undefined, { signal }).catch(() => undefined);
      await this.#tryHandOver();
    }
  }

  /** Transfers the leadership to `target` or to a random voter, and tries until it has worked. */
  async handOver(target?: number): Promise<void> {
    while (!(await this.#tryHandOver(target))) await delay(RETRY_MS);
  }

  async #tryHandOver(to?: number): Promise<boolean> {
    const leader = await this.#leader();
    if (leader === null) return false;
    if (leader.id === to) return true;
    const target = to ?? this.#random.pick(leader.state.voters.filter((id) => id !== leader.id));
    if (target === undefined) return false;
    const outcome = await this.#cluster.ask<TransferOutcome>(leader.id, { kind: 'transfer', target });
    return outcome?.kind === 'transferred';
  }

  async #isDone(target: Membership): Promise<boolean> {
    const leader = await this.#leader();
    if (leader === null) return false;
    const { voters, learners } = leader.state;
    const request: Request = { kind: 'configure', from: { voters, learners }, to: target };
    const outcome = await this.#cluster.ask<ConfigurationOutcome>(leader.id, request);
    return (
      outcome?.kind === 'applied' ||
      (outcome?.kind === 'invalid' && outcome.reason === 'nothing would change')
    );
  }

  /** One of the members that claim to lead. Deposed leaders may be among them. */
  async #leader(): Promise<{ readonly id: number; readonly state: MemberState } | null> {
    const states = await Promise.all(
      this.#cluster.ids.map(async (id) => ({ id, state: await this.#cluster.state(id) })),
    );
    const leaders = states.flatMap(({ id, state }) => (state?.role === 'leader' ? [{ id, state }] : []));
    return this.#random.pick(leaders) ?? null;
  }
}

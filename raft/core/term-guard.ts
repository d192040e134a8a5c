/**
 * Limits how a replica that is no voter in our configuration can raise our term. In the paper, every replica
 * adopts any later term. One wrong number on a learner's disk would then depose the leader, spread to all
 * voters, and could use up the range of terms.
 *
 * But the terms of non-voters cannot all be ignored. A voter that was demoted during its campaign returns as a learner
 * with a later term, and follows no leader until the leader's term is at least as high. And a replica that has missed a
 * promotion sees requests from a leader that it still lists as a learner.
 */
import { LEARNER_TERM_PAUSE_TIMEOUTS, LEARNER_TERM_STEP_MAX, UNLISTED_TERM_STEP_MAX } from '../limits.ts';
import { isVoter } from './membership.ts';
import type { Message } from './messages.ts';
import type { ReplicaState } from './replica-state.ts';

export class TermGuard {
  readonly #replica: ReplicaState;
  /** The earliest times at which a response, and a request, of a non-voter may raise the term again. */
  #responseAt = Number.NEGATIVE_INFINITY;
  #requestAt = Number.NEGATIVE_INFINITY;

  constructor(replica: ReplicaState) {
    this.#replica = replica;
  }

  /** False if a response must be ignored. Only a leader has a reason to catch up with a learner's term. */
  admitsResponse(response: Message): boolean {
    const { role, term, now, options } = this.#replica;
    if (!this.#isGuarded(response)) return true;
    if (role.kind !== 'leader' || now < this.#responseAt) return false;
    if (response.term - term > LEARNER_TERM_STEP_MAX) return false;

    this.#responseAt = now + LEARNER_TERM_PAUSE_TIMEOUTS * options.electionTimeoutMsMax;
    return true;
  }

  /**
   * False if a request must be ignored. After a request has raised the term by N, the next such request must
   * wait N milliseconds, so non-voters cannot use up the terms.
   */
  admitsRequest(request: Message): boolean {
    const { term, now, log } = this.#replica;
    // A replica with an empty log knows no voter, so it accepts any leader. A pre-vote changes no term.
    if (log.lastIndex === 0 || request.kind === 'pre-vote-request' || !this.#isGuarded(request)) return true;

    const step = request.term - term;
    if (now < this.#requestAt || step > UNLISTED_TERM_STEP_MAX) return false;
    this.#requestAt = now + step;
    return true;
  }

  #isGuarded(message: Message): boolean {
    const { term, log } = this.#replica;
    return message.term > term && !isVoter(log.configuration, message.from);
  }
}

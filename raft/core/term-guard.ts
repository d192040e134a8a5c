/**
 * Limits how a replica that does not vote can raise our term. The paper has every replica adopt any later term, so one wrong
 * number on a learner's disk would depose the leader, spread to all voters, and could use up the terms.
 *
 * Such terms cannot all be ignored. A voter that was replaced during its campaign returns as a learner with a later term, and
 * follows only a leader that has reached it. And a replica that has missed a promotion takes the new leader for a learner.
 */
import { LEARNER_TERM_PAUSE_TIMEOUTS, LEARNER_TERM_STEP_MAX, UNLISTED_TERM_STEP_MAX } from '../limits.ts';
import { isVoter } from './membership.ts';
import type { Message } from './messages.ts';
import type { ReplicaState } from './replica-state.ts';

export class TermGuard {
  readonly #replica: ReplicaState;
  /** When the next response, and the next request, may raise the term. */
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

  /** False if a request must be ignored. Each term that one skips delays the next by a millisecond. */
  admitsRequest(request: Message): boolean {
    const { term, now, log } = this.#replica;
    // A new replica knows no voter, and a pre-vote changes no term.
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

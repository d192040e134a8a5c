/** Collects the failures of one pass over the firewall, so that the pass can go on with other features. */
import { problemFromError } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { TsflannelError, type UserError } from '../../../lib/errors.ts';
import type { Outcome } from '../../../linux/firewall/outcome.ts';

export class Failures {
  readonly #problems = new Map<string, Problem>();

  get problems(): readonly Problem[] {
    return [...this.#problems.values()];
  }

  /** Records an error. `effect` names the feature and what becomes of it, without a full stop. */
  add(effect: string, error: unknown): Problem {
    const refusal = refusalOf(error);
    const text = `${effect}: ${refusal.text}`;
    const failure = { ...problemFromError({ ...refusal, text }), traits: { effect } };
    this.#problems.set(text, failure);
    return failure;
  }

  /** Runs a step, and records its error instead of throwing it. */
  async attempt(effect: string, step: () => Promise<Outcome>): Promise<Outcome> {
    try {
      return await step();
    } catch (error) {
      this.add(effect, error);
      return 'unchanged';
    }
  }
}

/**
 * The user-facing error of a tool or the kernel that has rejected a change. Rethrows any other error: a bug,
 * or a disk failure.
 */
export function refusalOf(error: unknown): UserError {
  if (error instanceof TsflannelError) return error.refusal;
  throw error;
}

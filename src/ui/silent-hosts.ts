/** Keeps a dead host from delaying every read of the cluster's status by its timeout. */
import type { HostAnswer } from '../api/answers.ts';

type AskHost = (id: string) => Promise<HostAnswer>;

/** The most background requests at once. Each holds a connection to the agent until its timeout. */
const BACKGROUND_MAX = 16;

/**
 * Wraps `ask` so that a host that did not respond last time is reported as `silent` at once, and is queried again in
 * the background.
 */
export function withoutWaitingForSilent(ask: AskHost): AskHost {
  const silent = new Set<string>();
  const pending = new Set<string>();
  const askAndRemember: AskHost = async (id) => {
    const answer = await ask(id);
    if (answer.reason === 'silent') silent.add(id);
    else silent.delete(id);
    return answer;
  };
  return async (id) => {
    if (!pending.has(id)) {
      if (!silent.has(id) || pending.size >= BACKGROUND_MAX) return await askAndRemember(id);
      pending.add(id);
      void askAndRemember(id)
        .catch(() => silent.delete(id)) // the next request waits, and reports the error
        .finally(() => pending.delete(id));
    }
    return { status: null, reason: 'silent' };
  };
}

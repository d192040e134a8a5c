/** The requests that wait for a session with one replica. */
import type { ReplicaId } from '../core/types.ts';
import { MEMBER_REQUESTS_MAX } from '../limits.ts';
import { TransportError } from './errors.ts';
import type { Session } from './session.ts';

export class SessionWaiters {
  readonly #replica: ReplicaId;
  readonly #waiting = new Set<(session: Session) => void>();

  constructor(replica: ReplicaId) {
    this.#replica = replica;
  }

  /**
   * Calls `dial`, and resolves with the next session, even if the other side has opened it. Rejects with a
   * TransportError if `dial` fails first, if the signal aborts, or if MEMBER_REQUESTS_MAX requests are waiting.
   */
  wait(dial: () => Promise<void>, signal: AbortSignal | undefined): Promise<Session> {
    return new Promise((resolve, reject) => {
      const fail = (code: 'timeout' | 'unreachable', why: string, cause?: unknown): void => {
        settle();
        reject(new TransportError(code, `replica ${this.#replica}: ${why}`, { cause }));
      };
      const abort = (): void => fail('timeout', 'gave up waiting for a connection', signal?.reason);
      const opened = (session: Session): void => {
        settle();
        resolve(session);
      };
      const settle = (): void => {
        this.#waiting.delete(opened);
        signal?.removeEventListener('abort', abort);
      };
      if (this.#waiting.size >= MEMBER_REQUESTS_MAX) {
        fail('unreachable', 'too many requests are waiting for it');
        return;
      }
      this.#waiting.add(opened);
      signal?.addEventListener('abort', abort, { once: true });
      dial().catch((error: unknown) => fail('unreachable', 'it did not respond', error));
    });
  }

  resolveAll(session: Session): void {
    for (const opened of [...this.#waiting]) opened(session);
  }
}

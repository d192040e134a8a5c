/** Limits how long somebody waits: signals that abort after a time, and waits that end with a signal. */
import { setMaxListeners } from 'node:events';

/**
 * A signal that aborts when a time is over, or with another signal. Not AbortSignal.any with AbortSignal.timeout: in Node
 * 20 `any` holds its parts weakly, so a timeout that nobody else holds is collected, and the signal never aborts.
 */
export function deadline(ms: number, parent?: AbortSignal): AbortSignal {
  const controller = new AbortController();
  const abort = (): void => {
    clearTimeout(timer);
    controller.abort(parent?.reason);
  };
  const timer = setTimeout(() => {
    parent?.removeEventListener('abort', abort);
    controller.abort(new DOMException(`${ms} ms are over`, 'TimeoutError'));
  }, ms);
  // The process stays alive because of the work that is waited for, not because of this timer.
  timer.unref();
  if (parent?.aborted === true) abort();
  else parent?.addEventListener('abort', abort, { once: true });
  // Each short attempt within a long wait adds a listener until its own time is over, which Node would report as a leak.
  if (parent !== undefined) setMaxListeners(0, parent);
  return controller.signal;
}

/** The value of `work`, or undefined when the signal aborts first. The work itself goes on, and its result is dropped. */
export function untilAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const abort = (): void => resolve(undefined);
    if (signal.aborted) abort();
    signal.addEventListener('abort', abort, { once: true });
    work.then(resolve, reject).finally(() => signal.removeEventListener('abort', abort));
  });
}

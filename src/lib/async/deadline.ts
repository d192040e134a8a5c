/** Timeout helpers: abort signals that fire after a time, and limited waits for a promise. */
import { setMaxListeners } from 'node:events';

/** A signal that aborts after `ms`, or when `parent` aborts. Unlike that of AbortSignal.timeout, its reason names the time. */
export function deadline(ms: number, parent?: AbortSignal): AbortSignal {
  const controller = new AbortController();
  const abort = (): void => {
    clearTimeout(timer);
    controller.abort(parent?.reason);
  };
  const timer = setTimeout(() => {
    parent?.removeEventListener('abort', abort);
    controller.abort(new DOMException(`timed out after ${ms} ms`, 'TimeoutError'));
  }, ms);
  // This timer must not keep the process alive; only the work that is being waited for should.
  timer.unref();
  if (parent?.aborted === true) abort();
  else parent?.addEventListener('abort', abort, { once: true });
  // Many short deadlines may share one parent, each adding a listener until it expires. Lift the listener limit, or
  // Node would warn of a leak.
  if (parent !== undefined) setMaxListeners(0, parent);
  return controller.signal;
}

/** The value of `work`, or undefined when the signal aborts first. The work itself continues, and its result is dropped. */
export function untilAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const abort = (): void => resolve(undefined);
    if (signal.aborted) abort();
    signal.addEventListener('abort', abort, { once: true });
    work.then(resolve, reject).finally(() => signal.removeEventListener('abort', abort));
  });
}

/** Whether `work` resolves or rejects within `ms`. The work itself continues. */
export function settlesWithin(work: Promise<unknown>, ms: number): Promise<boolean> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms, false);
    const onSettled = (): void => {
      clearTimeout(timer);
      resolve(true);
    };
    work.then(onSettled, onSettled);
  });
}

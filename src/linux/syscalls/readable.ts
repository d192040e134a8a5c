/** Watches a descriptor in Node's event loop, which needs neither a thread nor a signal. */
import koffi from 'koffi';

/**
 * Calls `onReadable` once in each turn of the event loop while data or an error is waiting, after the other
 * I/O of that turn. It does not keep the process alive. Dispose of it before closing the descriptor.
 */
export function whileReadable(fd: number, onReadable: () => void): Disposable {
  let pending: NodeJS.Immediate | null = null;
  let hasStopped = false;
  const deliver = (): void => {
    pending = null;
    if (hasStopped) poll.start(onEvent);
    hasStopped = false;
    onReadable();
  };
  // koffi passes libuv's status first, whatever its types say. Any error, such as an overflow, stops the poll.
  const onEvent = (status: unknown): void => {
    hasStopped ||= status !== 0;
    pending ??= setImmediate(deliver);
  };
  const poll = koffi.node.poll(fd, onEvent);
  poll.unref();
  return {
    [Symbol.dispose]() {
      if (pending !== null) clearImmediate(pending);
      poll.close();
    },
  };
}

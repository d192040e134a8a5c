/** Runs a task once all earlier tasks of its queue have ended, whether they succeeded or not. */
export type Serial = <T>(task: () => Promise<T>) => Promise<T>;

/** Creates a queue whose tasks run one at a time. */
export function serial(): Serial {
  let last: Promise<unknown> = Promise.resolve();
  return (task) => {
    const result = last.then(task);
    last = result.catch(() => undefined); // the caller gets the error
    return result;
  };
}

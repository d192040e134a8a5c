/** Detects work that waits for something that can never happen. */

/**
 * The result of `work`, or an error if Node's event loop becomes empty first. Node would otherwise exit with code 0, as
 * if the work had succeeded.
 */
export function unlessStalled<T>(work: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const fail = (): void => reject(new Error('the command ended with its work unfinished'));
    process.once('beforeExit', fail);
    work.then(resolve, reject).finally(() => process.off('beforeExit', fail));
  });
}

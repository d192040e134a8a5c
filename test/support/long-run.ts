/** Scales the tests whose cost is a number of repetitions. */

/** Returns `count` in the long run, and a tenth of it in the everyday run. */
export function scaled(count: number): number {
  return process.env['TSFLANNEL_TEST_LONG'] === '1' ? count : count / 10;
}

/** The seed of generated cases. It is fixed in the regular suite, so that one commit gives one result. */
import { randomInt } from 'node:crypto';

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';

/** Fresh in the long run. TSFLANNEL_TEST_SEED repeats an earlier run. */
export const SEED: number = Number(process.env['TSFLANNEL_TEST_SEED'] ?? (IS_LONG ? randomInt(2 ** 30) : 1));

/** No decoder crashes, hangs or takes memory without bound, whatever it is given. More of the same: `npm run fuzz`. */
import { expect, test } from 'vitest';
import { runCompiled } from '../compiled.ts';
import { TARGETS } from './fuzz.ts';

/** The first seed. `npm run fuzz` begins at 1, so it tries other inputs. */
const SEED = 1 << 30;
const INPUTS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 250_000 : 2_000;

test(`${TARGETS.length} decoders each accept or cleanly reject ${INPUTS} fuzzed inputs`, async () => {
  const { stdout, stderr } = await runCompiled('test/sim/fuzz/main.ts', [
    '--inputs',
    INPUTS * TARGETS.length,
    '--seed',
    SEED,
  ]);
  expect(stdout).toBe('');
  expect(stderr.trim().split('\n')).toHaveLength(TARGETS.length);
});

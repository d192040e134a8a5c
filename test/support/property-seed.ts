/** Gives TSFLANNEL_TEST_SEED to every fast-check property that has no seed of its own, so that a failure can be repeated. */
const seed = process.env['TSFLANNEL_TEST_SEED'];

// Loading the library takes time, and most test files do not use it.
if (seed !== undefined) (await import('fast-check')).configureGlobal({ seed: Number(seed) });

export {};

/** Gives the run's seed to every fast-check property that has none of its own. */
import { configureGlobal } from 'fast-check';
import { SEED } from '../seed.ts';

configureGlobal({ seed: SEED });

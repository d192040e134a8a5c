/**
 * A program that was written against the library as released. It compiles as long as everything is still exported, takes
 * what it took and gives what it gave. surface.test.ts maps `released/` to the declarations of each release.
 */

import type * as releasedRaft from 'released/raft';
import type * as releasedSim from 'released/sim';
import * as raft from 'tsflannel/raft';
import * as sim from 'tsflannel/raft/sim';

/** TypeScript compares the parameters of methods in either direction, those of functions strictly. */
type Strict<T> = {
  readonly [K in keyof T]: T[K] extends (...args: infer A) => infer R ? (...args: A) => R : T[K];
};
type Library<M> = {
  readonly [K in keyof M]: M[K] &
    Strict<M[K]> &
    (M[K] extends new (...args: infer A) => infer I ? new (...args: A) => Strict<I> : unknown);
};

export const libraries: readonly [Library<typeof releasedRaft>, Library<typeof releasedSim>] = [raft, sim];

/** Merged into leader.ts. */
export * from './leader.ts';

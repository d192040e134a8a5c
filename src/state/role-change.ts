/** Merged into voters.ts. */
export * from './voters.ts';

/** Merged into lease.ts. */
export * from './lease.ts';

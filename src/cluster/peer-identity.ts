/** Merged into credentials.ts. */
export * from './credentials.ts';

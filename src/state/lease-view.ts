/** Merged into state.ts. */
export * from './state.ts';

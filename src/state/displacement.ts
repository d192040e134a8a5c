/** Merged into lease-commands.ts. */
export * from './lease-commands.ts';

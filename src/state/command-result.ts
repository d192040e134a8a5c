/** Merged into command.ts. */
export * from './command.ts';

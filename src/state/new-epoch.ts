/** Merged into member-commands.ts. */
export * from './member-commands.ts';

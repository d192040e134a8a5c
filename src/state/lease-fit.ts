/** Merged into config-commands.ts. */
export * from './config-commands.ts';

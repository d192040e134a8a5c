/** The code of this file is in delta.ts now. */
export * from './delta.ts';

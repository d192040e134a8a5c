/** The code of this file is in directory.ts now. */
export * from './directory.ts';

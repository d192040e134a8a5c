/** The code of this file is in message.ts now. */
export * from './message.ts';

/** The code of this file is in nftables.ts now. */
export * from './nftables.ts';

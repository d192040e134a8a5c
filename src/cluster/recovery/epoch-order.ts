/**
 * Orders the epochs of a cluster, each of which begins with `init`, a recovery or a restore. Their numbers are not
 * enough: a host that was rolled back to before a recovery may give its next epoch a number that is already taken. Two
 * such epochs have no CA in common, and their first CAs tell which began later. Pure.
 */
import type { X509Certificate } from 'node:crypto';
import { type CaChain, chainOf, hasOutrun, haveCommonCa, isFull } from '../certificates/ca-chain.ts';

export interface Epoch {
  readonly number: number;
  /** The certificates of the epoch's current CA and of those before it; empty if they are unknown. */
  readonly cas: CaChain;
}

export function epochOf(number: number, caCert: string): Epoch {
  return { number, cas: chainOf(caCert) };
}

/**
 * Positive if `a` is the later epoch, 0 if they are the same. If their numbers are equal, the dates of their first CAs
 * decide.
 */
export function compareEpochs(a: Epoch, b: Epoch): number {
  return a.number - b.number || compareBeginnings(a, b);
}

/** True if a host has missed so many CA replacements of its epoch that it cannot verify the other host. */
export function hasOutdatedCa(own: Epoch, other: Epoch): boolean {
  return own.number === other.number && hasOutrun(other.cas, own.cas);
}

/**
 * Whether a member of epoch `own` may discard its state and join epoch `other` with a token. `compareEpochs` alone
 * would refuse an epoch that was recovered from an old backup, because that epoch's number may be lower.
 */
export function mayJoin(own: Epoch, other: Epoch): boolean {
  return other.number > own.number || compareBeginnings(other, own) > 0 || hasOutdatedCa(own, other);
}

/**
 * Compares when two epochs began, by their first CAs: positive if `a` began later. 0 if the two have a CA in
 * common, or may have had one.
 */
function compareBeginnings(a: Epoch, b: Epoch): number {
  const firstOfA = firstCa(a);
  const firstOfB = firstCa(b);
  if (firstOfA === undefined || firstOfB === undefined) return 0;
  if (haveCommonCa(a.cas, b.cas)) return 0;
  const laterMs = Date.parse(firstOfA.validFrom) - Date.parse(firstOfB.validFrom);
  return laterMs || firstOfA.raw.compare(firstOfB.raw);
}

/**
 * The first CA of an epoch. Undefined if the chain has its maximum length, so that this CA may have been
 * dropped.
 */
function firstCa({ cas }: Epoch): X509Certificate | undefined {
  return isFull(cas) ? undefined : cas.at(-1);
}

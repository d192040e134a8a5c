/**
 * Orders the epochs of a cluster. Their numbers are not enough: a host that went back to before a recovery gives the next
 * one a number that is taken. Such epochs have no CA in common, and their first CAs tell which began later. Pure.
 */
import { X509Certificate } from 'node:crypto';
import { CA_CERTIFICATES_MAX } from '../../config/limits.ts';
import { certificatesOf } from '../certificates/certificate-authority.ts';

export interface Epoch {
  readonly number: number;
  /** The certificates of its current CA and of those before it; empty if they are unknown. */
  readonly cas: readonly X509Certificate[];
}

export function epochOf(number: number, caCert: string): Epoch {
  return { number, cas: certificatesOf(caCert).map((pem) => new X509Certificate(pem)) };
}

/** Positive if `a` is the later epoch, 0 if they are the same. Clocks decide only between equal numbers. */
export function compareEpochs(a: Epoch, b: Epoch): number {
  return a.number - b.number || compareBeginnings(a, b);
}

/** Whether a host may leave its epoch for another. The order of `compareEpochs` would refuse a recovery from an old backup. */
export function mayJoin(own: Epoch, other: Epoch): boolean {
  return other.number > own.number || compareBeginnings(other, own) > 0;
}

/** 0 if the two have a CA in common, or may have had one. */
function compareBeginnings(a: Epoch, b: Epoch): number {
  const firstOfA = firstCa(a);
  const firstOfB = firstCa(b);
  if (firstOfA === undefined || firstOfB === undefined) return 0;
  if (a.cas.some((one) => b.cas.some((other) => one.raw.equals(other.raw)))) return 0;
  const laterMs = Date.parse(firstOfA.validFrom) - Date.parse(firstOfB.validFrom);
  return laterMs || firstOfA.raw.compare(firstOfB.raw);
}

/** Undefined if the chain is full, and so may have lost its beginning. */
function firstCa({ cas }: Epoch): X509Certificate | undefined {
  return cas.length < CA_CERTIFICATES_MAX ? cas.at(-1) : undefined;
}

/**
 * Relates the chains of CA certificates that two hosts know. A chain has the current CA first, and each CA is
 * signed by the next. Its length is limited, so it does not reach back to the CA of a long absent host. Pure.
 */
import { X509Certificate } from 'node:crypto';
import { CA_CERTIFICATES_MAX } from '../../config/limits.ts';
import { certificatesOf, isSuccessor } from './certificate-authority.ts';

export type CaChain = readonly X509Certificate[];

export function chainOf(caCert: string): CaChain {
  return certificatesOf(caCert).map((pem) => new X509Certificate(pem));
}

export function haveCommonCa(a: CaChain, b: CaChain): boolean {
  return a.some((one) => b.some((other) => one.raw.equals(other.raw)));
}

/** True if the chain has its maximum length, so that its oldest CAs may have been dropped. */
export function isFull(chain: CaChain): boolean {
  return chain.length >= CA_CERTIFICATES_MAX;
}

/** True if older CAs have been dropped from the chain, so that an old join token may match none of its CAs. */
export function lacksFirstCa(chain: CaChain): boolean {
  const oldest = chain.at(-1);
  return oldest !== undefined && isSuccessor(oldest);
}

/** The CAs in `chain` that descend from `ca`: those that it has signed, and their successors. */
export function successorsOf(ca: X509Certificate, chain: CaChain): CaChain {
  return chain.slice(0, chain.findLastIndex((one) => one.verify(ca.publicKey)) + 1);
}

/** True if the chain has `ca` itself, or a CA that it has signed. */
export function reachesBackTo(ca: X509Certificate, chain: CaChain): boolean {
  return haveCommonCa([ca], chain) || successorsOf(ca, chain).length > 0;
}

/**
 * True if `later` seems to follow `earlier` after more replacements than a chain holds. Nothing links the
 * two, so this is no proof. Between two full chains, the dates tell which is the later.
 */
export function hasOutrun(later: CaChain, earlier: CaChain): boolean {
  const [laterCa] = later;
  const [earlierCa] = earlier;
  if (laterCa === undefined || earlierCa === undefined) return false;
  if (!isFull(earlier) && !isFull(later)) return false;
  if (haveCommonCa(later, earlier) || reachesBackTo(earlierCa, later) || reachesBackTo(laterCa, earlier))
    return false;

  return !isFull(earlier) || Date.parse(laterCa.validFrom) > Date.parse(earlierCa.validFrom);
}

/** The chain of issuers above a certificate. */
import type { X509Certificate } from 'node:crypto';
import { ISSUERS_MAX } from '../limits.ts';

/**
 * Returns the issuers of `leaf`, the nearest first, as long as each has signed the certificate below it. The signatures
 * are checked here because OpenSSL links the chain by names only, so an attacker could present a real CA certificate
 * above a forged leaf.
 */
export function issuersOf(leaf: X509Certificate): readonly X509Certificate[] {
  const issuers: X509Certificate[] = [];
  let below = leaf;
  while (issuers.length < ISSUERS_MAX) {
    const issuer = below.issuerCertificate;
    const isIssued = issuer?.ca === true && below.checkIssued(issuer) && below.verify(issuer.publicKey);
    if (!isIssued) break;
    issuers.push(issuer);
    below = issuer;
  }
  return issuers;
}

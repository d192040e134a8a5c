/** Keys of WireGuard as `wg` writes them: 32 bytes in base64. */
import { hash } from 'node:crypto';

export const WIREGUARD_KEY_BYTES = 32;

/**
 * Whether a text is a key in canonical base64, so that equal keys are equal texts. A key of zeros is refused, because
 * to the kernel it means "no key".
 */
export function isWireguardKey(text: string): boolean {
  const bytes = Buffer.from(text, 'base64');
  return bytes.length === WIREGUARD_KEY_BYTES && bytes.toString('base64') === text && bytes.some(Boolean);
}

/** The SHA-256 digest of a secret key, so that keys can be compared without keeping the secret. */
export function keyDigest(key: string | null): string | null {
  return key && hash('sha256', key);
}

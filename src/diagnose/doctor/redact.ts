/**
 * Removes secrets from a text: private keys, secrets of tokens, credentials for `init`, values of fields with names such as `secret`, and every
 * line of this host's key files. Pure. This is only a safety net for `doctor --bundle`, whose parts should hold no
 * secrets in the first place.
 */

export const REDACTED = '[redacted]';

/** The length from which a line of a key file counts as secret. Shorter lines would match ordinary text. */
const SECRET_CHARS_MIN = 16;

const PATTERNS: readonly (readonly [pattern: RegExp, replacement: string])[] = [
  [/-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\S]*?(-----END [A-Z ]*PRIVATE KEY-----|$)/g, REDACTED],
  [/\b(tsf1\.[0-9a-f]{10})\.[\w-]{20,}\.[\w-]{20,}/g, `$1.${REDACTED}`],
  [/\b(tsfc1)\.[\w-]{20,}/g, `$1.${REDACTED}`],
  [
    /((?:secret|private_?key|ca_?key|password|passphrase|psk)(?:\\?["'])?\s*[:=]\s*(?:\\?["'])?)[^\s"'\\,;}]+/gi,
    `$1${REDACTED}`,
  ],
];

/** Replaces every secret in `text`. `secrets` are the contents of key files. */
export function redact(text: string, secrets: readonly string[]): string {
  const known = secrets
    .flatMap((secret) => secret.split(/\\n|[\s"]+/))
    .filter((line) => line.length >= SECRET_CHARS_MIN && !line.startsWith('-----'));
  const without = known.reduce((rest, line) => rest.replaceAll(line, REDACTED), text);
  return PATTERNS.reduce((rest, [pattern, replacement]) => rest.replace(pattern, replacement), without);
}

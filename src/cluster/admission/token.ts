/**
 * The text of a join token: `tsf1.<id>.<CA digest>.<secret>`. A joiner recognises the cluster by the digest before it
 * sends anything, and presents the secret to be admitted. The replicated record (src/cluster/state/members/token.ts) has only a hash of
 * the secret.
 */

import { hash, randomBytes, X509Certificate } from 'node:crypto';
import { DEFAULT_PORT } from '../../config/limits.ts';
import { type Contact, formatAddress, parseAddress, parseContact } from '../../config/user-input.ts';
import { certificatesOf } from '../certificates/certificate-authority.ts';
import { bindingId, hashSecret, type TokenGrant } from '../state/members/token.ts';

export interface JoinToken {
  readonly id: string;
  /** The SHA-256 of the CA certificate (DER), in base64url. */
  readonly caDigest: string;
  readonly secret: string;
}

/** The role, lifetime and use limit of the token that is printed when a cluster or an epoch begins. */
const FIRST_TOKEN = { role: 'learner', ttlMs: 24 * 60 * 60 * 1000, usesMax: null } as const;

/** The clause that an error adds if a token matches no known CA and may be outdated; see token-age.ts. */
export const OUTDATED_TOKEN = 'the CA was replaced too often since the token was created';

export interface NewToken {
  /** The part of the token that the cluster records. */
  readonly grant: TokenGrant;
  /** Formats the token for the user. `caCert` is the certificate of the current CA; PEM. */
  readonly text: (caCert: string) => string;
}

export interface TokenTerms extends Pick<TokenGrant, 'role' | 'ttlMs' | 'usesMax'> {
  /** Whether hosts that join with the token stay learners until `member promote`. */
  readonly binding?: boolean | undefined;
  readonly ephemeral?: boolean | undefined;
}

export function newToken({ binding, ephemeral, ...terms }: TokenTerms = FIRST_TOKEN): NewToken {
  const { id: randomId, secret } = newTokenSecret();
  const secretHash = hashSecret(secret);
  const id = binding ? bindingId(secretHash) : randomId;
  return {
    grant: { id, secretHash, ...terms, ...(ephemeral && { ephemeral }) },
    text: (caCert) =>
      formatToken({ id, caDigest: certificateDigest(new X509Certificate(caCert).raw), secret }),
  };
}

export function newTokenSecret(): { id: string; secret: string } {
  return { id: randomBytes(5).toString('hex'), secret: randomBytes(32).toString('base64url') };
}

export function formatToken(token: JoinToken): string {
  return `tsf1.${token.id}.${token.caDigest}.${token.secret}`;
}

/** The command line that a user pastes on the host that is to join. */
export function joinLine(token: string, address: string, port: number): string {
  const isUnambiguous = port === DEFAULT_PORT && parseContact(address) !== undefined;
  return `tsflannel join ${token} ${isUnambiguous ? address : formatAddress(address, port)}`;
}

/** Parses a join token; undefined for anything else. */
export function parseToken(text: string): JoinToken | undefined {
  const match = /^tsf1\.([0-9a-f]{10})\.([\w-]{43})\.([\w-]{43})$/.exec(text.trim());
  const [, id, caDigest, secret] = match ?? [];
  return id === undefined || caDigest === undefined || secret === undefined
    ? undefined
    : { id, caDigest, secret };
}

/** Matches a token, also one that a terminal has broken into lines. */
const TOKEN_IN_TEXT = /tsf1\.(?:\s*[\w.-]){98}(?![\w.-])/g;
const QUOTES = /["'`\u2018-\u201f\xab\xbb]/g;
const COMMENT = /^[ \t]*(#|\/\/).*$/gm;

export interface FoundToken {
  readonly token: JoinToken;
  /** The addresses that follow the token. */
  readonly addresses: readonly Contact[];
}

/**
 * Finds a token in text that people copy or save: a whole join command, a variable assignment, text in quotes of any
 * kind, or the output of `init`. Of several tokens the last is used. A token in a comment line is used only if there is
 * no other; such lines are not skipped altogether, because `#` is also root's shell prompt.
 */
export function findToken(text: string): FoundToken | undefined {
  const plain = text.replace(QUOTES, '');
  return lastToken(plain.replace(COMMENT, '')) ?? lastToken(plain);
}

function lastToken(text: string): FoundToken | undefined {
  const found = [...text.matchAll(TOKEN_IN_TEXT)].at(-1);
  const token = parseToken(found?.[0].replace(/\s/g, '') ?? '');
  if (found === undefined || token === undefined) return undefined;
  const addresses: Contact[] = [];
  const [, ...following] = text.slice(found.index + found[0].length).split(/[\s,]+/);
  // Any word could pass for a DNS name, so accept a name only as the first address after "join TOKEN".
  const isCommand = /\bjoin\s+$/.test(text.slice(0, found.index));
  for (const word of following) {
    const address = isCommand && addresses.length === 0 ? parseContact(word) : parseAddress(word);
    if (address === undefined) break;
    addresses.push(address);
  }
  return { token, addresses };
}

export function certificateDigest(der: Uint8Array): string {
  return hash('sha256', der, 'base64url');
}

/** The digests that a token may pin: those of the current CA and of the CAs before it. */
export function caDigests(caCert: string): readonly string[] {
  return certificatesOf(caCert).map((pem) => certificateDigest(new X509Certificate(pem).raw));
}

/**
 * Credentials for `init` that are generated before the cluster exists, so that the join token can be distributed first.
 * They hold a CA and a join token that pins it. That CA never becomes the cluster's own: `init` creates a new cluster id
 * and a successor CA, as a CA rotation does. So the credentials cannot sign a member's certificate, and two runs of
 * `init` with the same credentials create two clusters whose members do not trust each other.
 *
 * The text form is one line, `tsfc1.<JSON in base64url>`, which passes through YAML and secret stores unchanged.
 */
import { randomBytes, X509Certificate } from 'node:crypto';
import {
  object,
  type Parsed,
  parseJsonBytes,
  string,
  text,
  unlessMalformed,
} from '../../lib/text/strict-json.ts';
import { isKeyOf, makeCa } from '../certificates/certificate-authority.ts';
import { FIRST_EPOCH } from '../cluster-file.ts';
import { hashSecret, tokenGrant } from '../state/members/token.ts';
import {
  certificateDigest,
  formatToken,
  type NewToken,
  newToken,
  parseToken,
  type TokenTerms,
} from './token.ts';

export const CREDENTIALS_BYTES_MAX = 8_192;
export const CREDENTIALS_PREFIX = 'tsfc1.';

const initCredentials = object({
  caCert: text(/^-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n$/),
  caKey: string,
  /** The join token, as `join` takes it. */
  token: string,
  /** What the cluster records of the token. Its lifetime counts from `init`. */
  grant: tokenGrant,
});
export type InitCredentials = Parsed<typeof initCredentials>;

export function generateCredentials(terms: TokenTerms): InitCredentials {
  const { caCert, caKey } = makeCa(randomBytes(16).toString('hex'), FIRST_EPOCH);
  const { grant, text } = newToken(terms);
  return { caCert, caKey, token: text(caCert), grant };
}

export function formatCredentials(credentials: InitCredentials): string {
  return `${CREDENTIALS_PREFIX}${Buffer.from(JSON.stringify(credentials)).toString('base64url')}`;
}

/**
 * Parses the text form, ignoring white space, comment lines, and surrounding text such as quotes or the name of a
 * variable. Undefined if it is malformed or its parts do not belong together.
 */
export function parseCredentials(content: string): InitCredentials | undefined {
  const [, encoded] = /tsfc1\.([\w-]+)/.exec(content.replace(/^[ \t]*#.*$|\s/gm, '')) ?? [];
  if (encoded === undefined) return undefined;
  const json = Buffer.from(encoded, 'base64url');
  const credentials = unlessMalformed(() => initCredentials(parseJsonBytes(json, CREDENTIALS_BYTES_MAX)));
  return credentials !== undefined && isConsistent(credentials) ? credentials : undefined;
}

function isConsistent({ caCert, caKey, token, grant }: InitCredentials): boolean {
  const { secret } = parseToken(token) ?? {};
  if (secret === undefined || hashSecret(secret) !== grant.secretHash || !isKeyOf(caKey, caCert))
    return false;
  const certificate = new X509Certificate(caCert);
  const expected = formatToken({ id: grant.id, caDigest: certificateDigest(certificate.raw), secret });
  return token === expected && certificate.verify(certificate.publicKey);
}

/** The first token of a cluster that is created with these credentials. */
export function firstToken({ grant, token }: InitCredentials): NewToken {
  return { grant, text: () => token };
}

/**
 * The permanent identity of this host: an Ed25519 key pair in identity.json. The node id is derived from the public
 * key, so addresses, names and replica ids may change. The private key is used for TLS, for the proof in a join, and to
 * derive the host's WireGuard key.
 */
import { createPrivateKey, createPublicKey, generateKeyPairSync, type KeyObject } from 'node:crypto';
import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { TlsIdentity } from '../../../raft/index.ts';
import { EXIT, isSystemError, TsflannelError } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { oneOf, openObject, string } from '../../lib/text/strict-json.ts';
import { nodeIdOf } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';

export interface Identity {
  readonly nodeId: NodeId;
  readonly privateKey: KeyObject;
  /** The public identity key; SPKI, DER. */
  readonly publicKey: Buffer;
}

export const IDENTITY_FILE = 'identity.json';
const FORMAT = 1;
const identityFile = openObject({ format: oneOf(FORMAT), privateKey: string });

export function createIdentity(): Identity {
  return fromPrivateKey(generateKeyPairSync('ed25519').privateKey);
}

/**
 * This host's TLS key and certificates. Includes the certificate of the CA, by which a joiner recognises the cluster.
 */
export function tlsIdentity(
  { privateKey }: Identity,
  { nodeCert, caCert }: { readonly nodeCert: string; readonly caCert: string },
): TlsIdentity {
  const key = privateKey.export({ format: 'pem', type: 'pkcs8' }).toString();
  return { key, cert: `${nodeCert.trim()}\n${caCert}`, ca: caCert };
}

/** Reads this host's identity; null if there is none yet. Throws TsflannelError if the file is damaged. */
export async function loadIdentity(dataDir: string): Promise<Identity | null> {
  const path = join(dataDir, IDENTITY_FILE);
  try {
    const { privateKey } = identityFile(JSON.parse(await readFile(path, 'utf8')));
    return fromPrivateKey(createPrivateKey(privateKey));
  } catch (error) {
    if (isSystemError(error, 'ENOENT')) return null;
    throw damaged(path, error);
  }
}

export async function saveIdentity(dataDir: string, identity: Identity): Promise<void> {
  const privateKey = identity.privateKey.export({ format: 'pem', type: 'pkcs8' });
  await writeFileAtomic(join(dataDir, IDENTITY_FILE), `${JSON.stringify({ format: FORMAT, privateKey })}\n`, {
    mode: 0o600,
  });
}

/** Deletes the identity of a host whose `init` or `join` has failed. That is safe, because no cluster knows its key. */
export async function removeIdentity(dataDir: string): Promise<void> {
  await rm(join(dataDir, IDENTITY_FILE), { force: true });
}

function fromPrivateKey(privateKey: KeyObject): Identity {
  const publicKey = createPublicKey(privateKey).export({ format: 'der', type: 'spki' });
  return { nodeId: nodeIdOf(publicKey.toString('base64')), privateKey, publicKey };
}

function damaged(path: string, cause: unknown): TsflannelError {
  return TsflannelError.of(
    'identity-damaged',
    EXIT.failed,
    `Cannot read the identity of this host from ${path}.`,
    'Restore the file from a backup, or run "tsflannel down --purge" and join again.',
    { cause },
  );
}

/**
 * The two proofs in a join: the joiner proves that it holds its identity key, and the host that will receive the
 * token's secret proves that it is the leader. Each proof is a signature over keying material exported from the current
 * TLS session (RFC 8446, 7.5), so it can be neither replayed nor relayed.
 */
import { createPublicKey, sign, verify, type X509Certificate } from 'node:crypto';
import type { Authority } from '../certificates/certificate-authority.ts';
import type { Identity } from '../certificates/identity.ts';
import type { AnswerOf, RequestOf, SignedRequest } from './rpc.ts';

const EXPORTER_LABEL = 'EXPORTER-tsflannel-join';
const EXPORTER_BYTES = 32;

interface Signed extends Pick<SignedRequest, 'requestId' | 'publicKey' | 'proof'> {
  readonly method: SignedRequest['method'] | 'presence' | 'history' | 'standing';
}

/** Either end of a TLS session. */
interface SessionEnd {
  exportKeyingMaterial(label: string, length: number): Buffer;
}

/** The fields `publicKey` and `proof` of a signed request, which show that this host holds its identity key. */
export function proveIdentity(
  method: Signed['method'],
  { publicKey, privateKey }: Identity,
  requestId: string,
  session: SessionEnd,
): Pick<RequestOf<'join'>, 'publicKey' | 'proof'> {
  const proof = sign(null, signedBytes(method, session, requestId), privateKey);
  return { publicKey: publicKey.toString('base64'), proof: proof.toString('base64') };
}

/** True if the sender in this session holds the private key that belongs to the public key in the request. */
export function provesIdentity(request: Signed, session: SessionEnd): boolean {
  const { method, requestId, publicKey, proof } = request;
  const bytes = signedBytes(method, session, requestId);
  try {
    const key = createPublicKey({ key: Buffer.from(publicKey, 'base64'), format: 'der', type: 'spki' });
    return key.asymmetricKeyType === 'ed25519' && verify(null, bytes, key, Buffer.from(proof, 'base64'));
  } catch {
    return false; // not a key, or not a signature
  }
}

/**
 * Creates the proof of leadership: a signature with the CA key, in base64. Only voters have that key, so neither a
 * learner nor a former member with its old certificate can claim to be the leader, or a voter.
 */
export function proveLeadership({ caKey }: Authority, clusterId: string, session: SessionEnd): string {
  return sign(null, signedBytes('lead', session, clusterId), caKey).toString('base64');
}

/**
 * True if the proof of leadership in a `probe` answer is valid. `ca` is the issuer of the answering host's certificate.
 */
export function provesLeadership(
  { clusterId, proof = '' }: AnswerOf<'probe'>,
  ca: X509Certificate | undefined,
  session: SessionEnd,
): boolean {
  if (ca === undefined) return false;
  return verify(null, signedBytes('lead', session, clusterId), ca.publicKey, Buffer.from(proof, 'base64'));
}

function signedBytes(method: Signed['method'] | 'lead', session: SessionEnd, id: string): Uint8Array {
  const exported = session.exportKeyingMaterial(EXPORTER_LABEL, EXPORTER_BYTES);
  return Buffer.concat([Buffer.from(`tsflannel ${method}\0`), exported, Buffer.from(id)]);
}

/**
 * Creates the certificates of the CA and of the members (RFC 5280, RFC 8410), and reads the names in them. The holder of
 * a certificate supplies only the public key. Node parses X.509 but does not write it, so these two kinds of
 * certificate are assembled by hand: a library would block the event loop for 60 to 90 ms while it loads. The tests
 * compare both kinds with a library's output, byte for byte.
 *
 * A new CA has the name of the previous CA and is signed by it (RFC 4210, 4.4). So a host that was offline, or that
 * joins with an older token, can verify the new CA with the old one. Members recognise each other by the public keys in
 * their member records, so sessions continue while all certificates change. A `caCert` string holds the certificate of the
 * current CA, optionally followed by those of earlier CAs.
 *
 * The validity dates of a certificate only say when it is due for renewal. The member records decide who is a member.
 */
import {
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  type KeyObject,
  sign,
  X509Certificate,
} from 'node:crypto';
import { type ReplicaId, toReplicaId } from '../../../raft/core/types.ts';
import { CA_CERTIFICATES_MAX } from '../../config/limits.ts';
import { type NodeId, toNodeId } from '../state/members/node-id.ts';
import {
  bitString,
  booleanTrue,
  explicit,
  implicit,
  integer,
  objectIdentifier,
  octetString,
  printableString,
  sequence,
  set,
  time,
} from './der.ts';

/** The names in a member's certificate, as the URI `tsflannel://<cluster>/<epoch>/<node>/<replica>`. */
export interface CertificateNames {
  readonly clusterId: string;
  readonly epoch: number;
  readonly nodeId: NodeId;
  readonly replicaId: ReplicaId;
}

/** A CA with its private key; PEM. */
export interface Authority {
  /** The certificate of the CA, then those of the CAs before it, the newest first. */
  readonly caCert: string;
  readonly caKey: string;
}

export interface IssueRequest extends Authority {
  /** The member's public key; SPKI DER, base64. */
  readonly publicKey: string;
  readonly names: CertificateNames;
  readonly nowMs?: number;
}

const DAY_MS = 24 * 60 * 60 * 1000;
const CA_LIFETIME_MS = 20 * 365 * DAY_MS;
const NODE_LIFETIME_MS = 365 * DAY_MS;
/** How far a certificate is backdated, so that it is valid on hosts whose clocks are behind. */
const BACKDATE_MS = DAY_MS;
/** A certificate is due for renewal when this fraction of its lifetime is left. */
const RENEWAL_PART = 1 / 3;

/** The serial number of a CA that replaces others without their signature. All other CAs have 1. */
const UNSIGNED_SUCCESSOR_SERIAL = 2;

const X509_V3 = 2;
const ED25519 = sequence(objectIdentifier('1.3.101.112'));
const COMMON_NAME = objectIdentifier('2.5.4.3');
const KEY_USAGE = objectIdentifier('2.5.29.15');
const SUBJECT_ALTERNATIVE_NAME = objectIdentifier('2.5.29.17');
const BASIC_CONSTRAINTS = objectIdentifier('2.5.29.19');
const EXTENDED_KEY_USAGE = objectIdentifier('2.5.29.37');
const CLIENT_AUTH = objectIdentifier('1.3.6.1.5.5.7.3.2');
const SERVER_AUTH = objectIdentifier('1.3.6.1.5.5.7.3.1');
/** The ASN.1 tag of a URI in an X.509 GeneralName. */
const URI = 6;

const CA_EXTENSIONS = [
  critical(BASIC_CONSTRAINTS, sequence(booleanTrue(), integer(0))),
  // keyCertSign signs the certificates of members and of the next CA; digitalSignature signs the proof of leadership.
  critical(KEY_USAGE, bitString(Uint8Array.of(0b1000_0100), 2)),
];
const NODE_EXTENSIONS = [
  critical(BASIC_CONSTRAINTS, sequence()),
  critical(KEY_USAGE, bitString(Uint8Array.of(0b1000_0000), 7)), // digitalSignature
  extension(EXTENDED_KEY_USAGE, sequence(CLIENT_AUTH, SERVER_AUTH)),
];

/** The first CA of an epoch. */
export function makeCa(clusterId: string, epoch: number, nowMs: number = Date.now()): Authority {
  return createCa(`tsflannel ${clusterId} epoch ${epoch}`, null, nowMs);
}

/**
 * Creates a successor to the CAs in `caCert`. The new CA is signed by the newest of those CAs whose key is in `heldKeys`;
 * any newer CAs are dropped from the chain. Without such a key the new CA is self-signed, and hosts can learn of it
 * only from the log.
 */
export function succeedCa(caCert: string, heldKeys: readonly string[], nowMs: number): Authority {
  const before = certificatesOf(caCert);
  const signers = before.map((one) => heldKeys.find((key) => isKeyOf(key, one)));
  const newest = signers.findIndex((key) => key !== undefined);
  const signer = signers[newest];
  if (signer === undefined) return createCa(nameOf(caCert), null, nowMs, UNSIGNED_SUCCESSOR_SERIAL);

  const made = createCa(nameOf(caCert), createPrivateKey(signer), nowMs);
  const known = before.slice(newest);
  return { ...made, caCert: [made.caCert, ...known].slice(0, CA_CERTIFICATES_MAX).join('') };
}

/** True if `caKey` is the private key of the first certificate in `caCert`. */
export function isKeyOf(caKey: string, caCert: string): boolean {
  try {
    return createPublicKey(caKey).equals(new X509Certificate(caCert).publicKey);
  } catch {
    return false; // not a key
  }
}

/** The certificates of the current CA and of those before it, one PEM each. */
export function certificatesOf(caCert: string): readonly string[] {
  return caCert.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n/g) ?? [];
}

/** The wall clock time at which a certificate is due for renewal. */
export function renewalMs(pem: string): number {
  const { validFrom, validTo } = new X509Certificate(pem);
  const endMs = Date.parse(validTo);
  return endMs - (endMs - Date.parse(validFrom)) * RENEWAL_PART;
}

/** The wall clock time at which a certificate's validity begins. */
export function validFromMs(pem: string): number {
  return Date.parse(new X509Certificate(pem).validFrom);
}

/** The latest wall clock time at which a certificate can have been created, since its dates are in whole seconds. */
export function createdByMs({ validFrom }: X509Certificate): number {
  return Date.parse(validFrom) + BACKDATE_MS + 1_000;
}

/** True if the CA has replaced another; false for the first CA of an epoch. */
export function isSuccessor(ca: X509Certificate): boolean {
  return Number.parseInt(ca.serialNumber, 16) === UNSIGNED_SUCCESSOR_SERIAL || !ca.verify(ca.publicKey);
}

/** Creates a CA that is signed by `issuer`, or by itself if that is null. */
function createCa(name: string, issuer: KeyObject | null, nowMs: number, serial = 1): Authority {
  const { publicKey, privateKey } = generateKeyPairSync('ed25519');
  const caCert = certificate(issuer ?? privateKey, {
    serial,
    issuer: name,
    subject: name,
    nowMs,
    lifetimeMs: CA_LIFETIME_MS,
    publicKey,
    extensions: CA_EXTENSIONS,
  });
  return { caCert, caKey: String(privateKey.export({ format: 'pem', type: 'pkcs8' })) };
}

function nameOf(caCert: string): string {
  const [, name] = /^CN=(.+)$/.exec(new X509Certificate(caCert).subject) ?? [];
  if (name === undefined) throw new TypeError('unexpected format of the CA certificate');
  return name;
}

/** Creates the certificate of a member; PEM. Throws unless its key is an Ed25519 key. */
export function issue({ caCert, caKey, publicKey, names, nowMs = Date.now() }: IssueRequest): string {
  const uri = Buffer.from(certificateUri(names), 'latin1');
  return certificate(createPrivateKey(caKey), {
    serial: names.replicaId,
    issuer: nameOf(caCert),
    subject: names.nodeId,
    nowMs,
    lifetimeMs: NODE_LIFETIME_MS,
    publicKey: createPublicKey({ key: Buffer.from(publicKey, 'base64'), format: 'der', type: 'spki' }),
    extensions: [...NODE_EXTENSIONS, extension(SUBJECT_ALTERNATIVE_NAME, sequence(implicit(URI, uri)))],
  });
}

/** The names in a member's certificate; undefined for any other certificate. */
export function certificateNames(of: X509Certificate): CertificateNames | undefined {
  const match = /^URI:tsflannel:\/\/([0-9a-f]{32})\/([1-9]\d{0,8})\/([0-9a-f]{32})\/([1-9]\d{0,14})$/.exec(
    of.subjectAltName ?? '',
  );
  const [, clusterId, epoch, nodeId, replicaId] = match ?? [];
  if (clusterId === undefined || nodeId === undefined) return undefined;
  return {
    clusterId,
    epoch: Number(epoch),
    nodeId: toNodeId(nodeId),
    replicaId: toReplicaId(Number(replicaId)),
  };
}

function certificateUri({ clusterId, epoch, nodeId, replicaId }: CertificateNames): string {
  return `tsflannel://${clusterId}/${epoch}/${nodeId}/${replicaId}`;
}

interface CertificateParts {
  readonly serial: number;
  readonly issuer: string;
  readonly subject: string;
  readonly nowMs: number;
  readonly lifetimeMs: number;
  readonly publicKey: KeyObject;
  readonly extensions: readonly Uint8Array[];
}

function certificate(signingKey: KeyObject, parts: CertificateParts): string {
  const { serial, issuer, subject, nowMs, lifetimeMs, publicKey, extensions } = parts;
  if (publicKey.asymmetricKeyType !== 'ed25519') throw new TypeError('only Ed25519 keys are supported');
  const signed = sequence(
    explicit(0, integer(X509_V3)),
    integer(serial),
    ED25519,
    commonName(issuer),
    sequence(time(new Date(nowMs - BACKDATE_MS)), time(new Date(nowMs + lifetimeMs))),
    commonName(subject),
    publicKey.export({ format: 'der', type: 'spki' }),
    explicit(3, sequence(...extensions)),
  );
  const der = sequence(signed, ED25519, bitString(sign(null, signed, signingKey)));
  return new X509Certificate(der).toString();
}

function commonName(text: string): Buffer {
  return sequence(set(sequence(COMMON_NAME, printableString(text))));
}

function critical(id: Uint8Array, value: Uint8Array): Buffer {
  return sequence(id, booleanTrue(), octetString(value));
}

function extension(id: Uint8Array, value: Uint8Array): Buffer {
  return sequence(id, octetString(value));
}

/** The certificates of a cluster: their signatures, names and dates, and their bytes against those of a library. */
import 'reflect-metadata';
import { createPrivateKey, webcrypto, X509Certificate } from 'node:crypto';
import {
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  KeyUsageFlags,
  KeyUsagesExtension,
  SubjectAlternativeNameExtension,
  X509CertificateGenerator,
} from '@peculiar/x509';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import {
  type Authority,
  certificateNames,
  certificatesOf,
  isKeyOf,
  issue,
  makeCa,
  renewalMs,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { clusterId } from '../fixtures.ts';

const ED25519 = { name: 'Ed25519' };

function issued(
  ca: Authority,
  replica: number,
): { certificate: X509Certificate; spki: Buffer; nodeId: string } {
  const { nodeId, publicKey: spki } = createIdentity();
  const names = { clusterId, epoch: 1, nodeId, replicaId: toReplicaId(replica) };
  const certificate = new X509Certificate(issue({ ...ca, publicKey: spki.toString('base64'), names }));
  expect(certificateNames(certificate)).toEqual(names);
  return { certificate, spki, nodeId };
}

describe('certificates', () => {
  it("carry the host's ids and key, and verify against this CA only", () => {
    const ca = makeCa(clusterId, 1);
    const { certificate, spki } = issued(ca, 7);
    const [caCert, otherCert] = [ca.caCert, makeCa(clusterId, 1).caCert].map(
      (pem) => new X509Certificate(pem),
    );
    expect(certificate.publicKey.export({ format: 'der', type: 'spki' })).toEqual(spki);
    expect(certificate.verify(caCert?.publicKey ?? certificate.publicKey)).toBe(true);
    expect(certificate.verify(otherCert?.publicKey ?? certificate.publicKey)).toBe(false);
    expect(certificate.ca).toBe(false);
    expect(caCert?.ca).toBe(true);
    expect(caCert !== undefined && certificate.checkIssued(caCert)).toBe(true);
    expect(certificate.keyUsage).toEqual(['1.3.6.1.5.5.7.3.2', '1.3.6.1.5.5.7.3.1']);
  });

  it('last a year (20 years for a CA), and are valid for a joining host whose clock is a day behind', () => {
    const ca = makeCa(clusterId, 1);
    const days = (from: number, to: string): number => Math.round((Date.parse(to) - from) / 86_400_000);
    for (const [pem, lifetime] of [
      [ca.caCert, 20 * 365],
      [issued(ca, 1).certificate.toString(), 365],
    ] as const) {
      const { validFrom, validTo } = new X509Certificate(pem);
      expect([days(Date.now(), validFrom), days(Date.now(), validTo)]).toEqual([-1, lifetime]);
    }
  });

  // Ed25519 signatures are deterministic, so the certificate of another library has to be the same bytes.
  it.each([1, 7, 127, 128, 255, 256, 32_768, 999_999_999_999_999])(
    'are byte-identical to those of a reference library, for replica %i',
    async (replica) => {
      const ca = makeCa(clusterId, 1);
      const { certificate, spki, nodeId } = issued(ca, replica);
      const signingKey = await importKey(ca.caKey);
      const publicKey = await webcrypto.subtle.importKey('spki', Buffer.from(spki), ED25519, true, [
        'verify',
      ]);
      const other = await X509CertificateGenerator.create({
        serialNumber: replica.toString(16).padStart(16, '0'),
        subject: `CN=${nodeId}`,
        issuer: `CN=tsflannel ${clusterId} epoch 1`,
        notBefore: new Date(certificate.validFrom),
        notAfter: new Date(certificate.validTo),
        signingAlgorithm: ED25519,
        publicKey,
        signingKey,
        extensions: [
          new BasicConstraintsExtension(false, undefined, true),
          new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
          new ExtendedKeyUsageExtension([ExtendedKeyUsage.clientAuth, ExtendedKeyUsage.serverAuth]),
          new SubjectAlternativeNameExtension([
            { type: 'url', value: `tsflannel://${clusterId}/1/${nodeId}/${replica}` },
          ]),
        ],
      });
      expect(certificate.raw.toString('hex')).toBe(Buffer.from(other.rawData).toString('hex'));
    },
  );

  it('of the CA are byte-identical to those of a reference library', async () => {
    const ca = makeCa(clusterId, 12);
    const own = new X509Certificate(ca.caCert);
    const publicKey = await webcrypto.subtle.importKey(
      'spki',
      own.publicKey.export({ format: 'der', type: 'spki' }),
      ED25519,
      true,
      ['verify'],
    );
    const other = await X509CertificateGenerator.createSelfSigned({
      serialNumber: '01',
      name: `CN=tsflannel ${clusterId} epoch 12`,
      notBefore: new Date(own.validFrom),
      notAfter: new Date(own.validTo),
      signingAlgorithm: ED25519,
      keys: { publicKey, privateKey: await importKey(ca.caKey) },
      extensions: [
        new BasicConstraintsExtension(true, 0, true),
        new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.digitalSignature, true),
      ],
    });
    expect(own.raw.toString('hex')).toBe(Buffer.from(other.rawData).toString('hex'));
  });

  it('are not issued for an invalid key', () => {
    const names = { clusterId, epoch: 1, nodeId: createIdentity().nodeId, replicaId: toReplicaId(1) };
    expect(() => issue({ ...makeCa(clusterId, 1), publicKey: 'bm90IGEga2V5', names })).toThrow(
      /asn1|key|decod/i,
    );
  });

  it('of the CA itself name no host', () => {
    expect(certificateNames(new X509Certificate(makeCa(clusterId, 1).caCert))).toBeUndefined();
  });
});

describe('a rotated CA', () => {
  const first = makeCa(clusterId, 1);
  const certificates = (caCert: string): readonly X509Certificate[] =>
    certificatesOf(caCert).map((pem) => new X509Certificate(pem));

  it('is signed by its predecessor, which is included in its chain', () => {
    const second = succeedCa(first.caCert, [first.caKey], Date.now());
    const [own, before] = certificates(second.caCert);
    expect(before?.toString()).toBe(first.caCert);
    expect(before !== undefined && own?.checkIssued(before) && own.verify(before.publicKey)).toBe(true);
    expect(isKeyOf(second.caKey, second.caCert)).toBe(true);
    expect(isKeyOf(first.caKey, second.caCert)).toBe(false);
  });

  it('is signed by the newest CA whose key remains, or self-signed if there is none', () => {
    const lost = succeedCa(first.caCert, [first.caKey], 0);
    const third = succeedCa(lost.caCert, [first.caKey], 0);
    expect(certificatesOf(third.caCert).slice(1)).toEqual([first.caCert]);
    expect(certificates(succeedCa(lost.caCert, [], 0).caCert)).toHaveLength(1);
    expect(certificates(succeedCa(lost.caCert, [makeCa(clusterId, 1).caKey], 0).caCert)).toHaveLength(1);
  });

  it("chains to each of its seven predecessors, regardless of their leaders' clocks", () => {
    const clocks = [0, Date.now(), Date.parse('2098-01-01'), 1, 2, 3, 4, 5, 6, 7];
    const newest = clocks.reduce<Authority>((ca, nowMs) => succeedCa(ca.caCert, [ca.caKey], nowMs), first);
    const chain = certificates(newest.caCert);
    expect(chain).toHaveLength(8);
    expect(newest.caCert.length, 'what an answer to a join may hold').toBeLessThan(8_192);
    for (const [index, issuer] of chain.slice(1).entries()) {
      expect(chain[index]?.checkIssued(issuer) && chain[index].verify(issuer.publicKey)).toBe(true);
    }
  });
});

it("a certificate is renewed after two thirds of its lifetime, by the issuer's clock", () => {
  const nowMs = Date.parse('2031-05-01');
  const year = 365 * 86_400_000;
  const { caCert } = makeCa(clusterId, 1, nowMs);
  expect(renewalMs(caCert) - nowMs).toBeGreaterThan(13 * year);
  expect(renewalMs(caCert) - nowMs).toBeLessThan(14 * year);
});

async function importKey(pem: string): Promise<webcrypto.CryptoKey> {
  const der = createPrivateKey(pem).export({ format: 'der', type: 'pkcs8' });
  return await webcrypto.subtle.importKey('pkcs8', der, ED25519, false, ['sign']);
}

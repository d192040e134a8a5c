/** `redact` removes keys and secrets from a bundle, in every form in which they may appear. */
import { generateKeyPairSync } from 'node:crypto';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  formatCredentials,
  generateCredentials,
} from '../../../../src/cluster/admission/init-credentials.ts';
import { formatToken, newTokenSecret } from '../../../../src/cluster/admission/token.ts';
import { REDACTED, redact } from '../../../../src/diagnose/doctor/redact.ts';

const { privateKey } = generateKeyPairSync('ed25519');
const pem = String(privateKey.export({ format: 'pem', type: 'pkcs8' }));
const body = pem.split('\n')[1] ?? '';
const { id, secret } = newTokenSecret();
const token = formatToken({ id, secret, caDigest: 'd'.repeat(43) });

test("redaction keeps a token's id and removes its secret", () => {
  expect(redact(`tsflannel join ${token} 10.0.0.11`, [])).toBe(
    `tsflannel join tsf1.${id}.${REDACTED} 10.0.0.11`,
  );
});

test('redaction removes the credentials for init', () => {
  const text = formatCredentials(generateCredentials({ role: 'learner', ttlMs: 1, usesMax: null }));
  expect(redact(`TSFLANNEL_CREDENTIALS=${text} next`, [])).toBe(
    `TSFLANNEL_CREDENTIALS=tsfc1.${REDACTED} next`,
  );
});

test.each([
  ['redaction removes a key', pem],
  ['redaction removes a key in JSON', JSON.stringify({ privateKey: pem })],
  ['redaction removes a key in nested JSON strings', JSON.stringify(JSON.stringify({ key: pem }))],
  ['redaction removes a truncated key', pem.slice(0, -40)],
])('%s', (_, text) => {
  expect(redact(text, [])).not.toContain(body.slice(0, 20));
});

test.each(['secret=', '"secret": "', 'secret\\":\\"', 'caKey: ', 'password=', "privateKey='"])(
  "redaction removes the value of a field with a secret's name: %s",
  (head) => {
    expect(redact(`a ${head}hunter2hunter2" b`, [])).not.toContain('hunter2');
  },
);

test('redaction removes every line of a known key, wherever it appears', () => {
  const stored = `${JSON.stringify({ format: 1, privateKey: pem })}\n`;
  expect(redact(`somebody printed ${body} alone`, [stored])).toBe(`somebody printed ${REDACTED} alone`);
  expect(redact(`and of a CA ${body}`, [pem])).toBe(`and of a CA ${REDACTED}`);
});

test('redaction leaves all other text unchanged', async () => {
  const words = fc.stringMatching(/^[a-z0-9 .:/-]{0,60}$/).filter((text) => !/(secret|key|pass)/.test(text));
  await fc.assert(fc.property(words, (text) => redact(text, [pem]) === text));
});

/** The text of a join token, and how it is found in what users copy. */
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  certificateDigest,
  findToken,
  formatToken,
  joinLine,
  newTokenSecret,
  parseToken,
} from '../../../../src/cluster/admission/token.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

describe('join token', () => {
  it('parses back to the values that it was created from', () => {
    const token = { ...newTokenSecret(), caDigest: certificateDigest(Buffer.from('a certificate')) };
    expect(parseToken(formatToken(token))).toEqual(token);
    expect(parseToken(` ${formatToken(token)}\n`)).toEqual(token);
  });

  it('is rejected if a part is missing, too short or of another version', () => {
    const text = formatToken({ ...newTokenSecret(), caDigest: certificateDigest(Buffer.from('a')) });
    expect(parseToken(text.slice(0, -1))).toBeUndefined();
    expect(parseToken(text.replace('tsf1', 'tsf2'))).toBeUndefined();
    expect(parseToken(text.split('.').slice(0, 3).join('.'))).toBeUndefined();
  });

  it('is extracted from pasted or saved text', () => {
    const token = { ...newTokenSecret(), caDigest: certificateDigest(Buffer.from('a')) };
    const text = formatToken(token);
    const old = formatToken({ ...newTokenSecret(), caDigest: certificateDigest(Buffer.from('a')) });
    const line = joinLine(text, toIp('10.0.0.11'), 6473);
    const there = [{ ip: '10.0.0.11', port: null }];
    for (const [saved, addresses] of [
      [text, []],
      [`“${text}”`, []],
      [`TSFLANNEL_TOKEN='${text}'\n`, []],
      [`export TSFLANNEL_TOKEN=${text}`, []],
      [`# ${old}\n# for host c\r\n${text}\r\n`, []],
      [`${old}\n${text}\n`, []],
      [`# ${line}\n`, there],
      [line, there],
      [`$ sudo ${line} --detach\n`, there],
      [`${line.slice(0, 80)}\n${line.slice(80)}`, there],
      [JSON.stringify({ token: text, joinCommand: line, node: { name: 'a' } }, null, 2), there],
      [`${text}\n10.0.0.11, [fd00::1]:7000\n`, [...there, { ip: 'fd00::1', port: 7000 }]],
    ] as const)
      expect(findToken(saved)).toEqual({ token, addresses });
    for (const saved of ['', `${text}x`, text.slice(0, -1), `${text.slice(0, -20)} 10.0.0.11`])
      expect(findToken(saved)).toBeUndefined();
  });

  it('parsing never throws on arbitrary input', async () => {
    await fc.assert(
      fc.property(fc.string(), (text) => {
        expect(parseToken(text)).toBeUndefined();
        expect(findToken(text)).toBeUndefined();
      }),
    );
  });
});

it('a DNS name is read from a join command, but other words after a token are no addresses', () => {
  const token = `tsf1.0123456789.${'d'.repeat(43)}.${'s'.repeat(43)}`;
  const named = findToken(`tsflannel join ${token} vps.example.org\n\nNext, create the Docker network`);
  expect(named?.addresses).toEqual([{ name: 'vps.example.org', port: null }]);
  expect(findToken(`${token} for production`)?.addresses).toEqual([]);
});

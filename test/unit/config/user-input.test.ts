import { expect, it } from 'vitest';
import {
  formatAddress,
  parseAddress,
  parseAddressList,
  parseContact,
  parseDuration,
  parseInteger,
} from '../../../src/config/user-input.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

it.each([
  ['10.0.0.1', { ip: '10.0.0.1', port: null }],
  ['10.0.0.1:65535', { ip: '10.0.0.1', port: 65_535 }],
  ['fc00::1', { ip: 'fc00::1', port: null }],
  ['FC00:0::1', { ip: 'fc00::1', port: null }],
  ['[fc00::1]', { ip: 'fc00::1', port: null }],
  ['[fc00::1]:7', { ip: 'fc00::1', port: 7 }],
])('the address %s is parsed', (text, address) => {
  expect(parseAddress(text)).toEqual(address);
});

it.each([
  '',
  'host',
  '10.0.0.1:',
  '10.0.0.1:0',
  '10.0.0.1:65536',
  '10.0.0.1:07',
  '10.0.0.256',
  '[10.0.0.1]:7',
  '[fc00::1',
  'fc00::1]:7',
  '[fc00::1]7',
  '10.0.0.1:6:7',
  ' 10.0.0.1',
  '[]:7',
  '10.0.0.1\n',
  'fe80::1%eth0',
])('the address %j is rejected', (text) => {
  expect(parseAddress(text)).toBeUndefined();
});

it('an address list is rejected as a whole if any item is invalid', () => {
  expect(parseAddressList('10.0.0.1, [fc00::1]:7')).toEqual([
    { ip: '10.0.0.1', port: null },
    { ip: 'fc00::1', port: 7 },
  ]);
  for (const bad of ['', ',', ',10.0.0.1', '10.0.0.1,,', '10.0.0.1,x'])
    expect(parseAddressList(bad)).toBeUndefined();
});

it('a parsed address is formatted back to the same text', () => {
  for (const text of ['10.0.0.1:6473', '[fc00::1]:7']) {
    const address = parseAddress(text);
    expect(formatAddress(address?.ip ?? toIp('::'), address?.port ?? 0)).toBe(text);
  }
});

it.each([
  ['0', 0],
  ['10s', 10_000],
  ['1h30m', 5_400_000],
  ['1.5h', 5_400_000],
  ['500ms', 500],
  ['24h', 86_400_000],
  ['1d', 86_400_000],
])('the duration %s is parsed', (text, ms) => {
  expect(parseDuration(text)).toBe(ms);
});

it.each(['', '10', 's', '-1s', '1w', '1h 30m', '1hm', 'h1', `${'9'.repeat(400)}s`])(
  'the duration %j is rejected',
  (text) => {
    expect(parseDuration(text)).toBeUndefined();
  },
);

it('only decimal numbers are accepted', () => {
  expect([parseInteger('0'), parseInteger('42')]).toEqual([0, 42]);
  for (const bad of ['', '-1', '+1', '01', '1.0', '1e3', '0x1', ' 1', '9'.repeat(16)])
    expect(parseInteger(bad)).toBeUndefined();
});

it.each<readonly [string, object | undefined]>([
  ['vps.example.org', { name: 'vps.example.org', port: null }],
  ['vps:7000', { name: 'vps', port: 7_000 }],
  ['fd00::1', { ip: 'fd00::1', port: null }],
  ['10.0.0.1:7000', { ip: '10.0.0.1', port: 7_000 }],
  ...['10.0.0.256', 'vps:0', 'vps:', '-vps', 'a..b', 'a b', `${'a.'.repeat(127)}org`].map(
    (text) => [text, undefined] as const,
  ),
])('a contact is an address or a DNS name: %s', (text, contact) => {
  expect(parseContact(text)).toEqual(contact);
});

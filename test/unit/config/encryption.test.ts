import { expect, test } from 'vitest';
import {
  configDifferences,
  networkConfigFromJson,
  networkConfigFromOptions,
} from '../../../src/config/network-config.ts';
import { redact } from '../../../src/diagnose/doctor/redact.ts';
import { configOf } from '../../support/samples/cluster-state.ts';

const PSK = Buffer.alloc(32, 7).toString('base64');
const IPV6_ONLY = { EnableIPv4: false, EnableIPv6: true, IPv6Network: 'fd05::/48' };
const DEFAULTS = { ListenPort: 51820, Mode: 'ipv4', MTU: 0, PersistentKeepaliveInterval: 0 };
const parse = (keys: object) => networkConfigFromJson({ Network: '10.5.0.0/16', ...keys });
const config = (keys: object) => configOf(JSON.stringify({ Network: '10.5.0.0/16', ...keys }));

test.each([
  [{ Encryption: ' WireGuard' }, 'wireguard', {}],
  [
    { Encryption: 'sites', WireGuard: { ListenPort: 4500, MTU: 1400 } },
    'sites',
    { ListenPort: 4500, MTU: 1400 },
  ],
  [{ ...IPV6_ONLY, Encryption: 'wireguard' }, 'wireguard', { Mode: 'ipv6' }],
  [
    { Backend: { Type: 'wireguard', PSK, PersistentKeepaliveInterval: 25 } },
    'wireguard',
    { PSK, PersistentKeepaliveInterval: 25 },
  ],
  [{ ...IPV6_ONLY, Backend: { Type: 'wireguard' } }, 'wireguard', { Mode: 'ipv6', ListenPort: 51821 }],
])('the encryption setting %j is parsed, and round-trips through "config get"', (keys, scope, options) => {
  const read = config(keys);
  expect([read.Encryption, read.WireGuard]).toEqual([scope, { ...DEFAULTS, ...options }]);
  expect(parse(keys)).toMatchObject({ warnings: [] });
  expect(networkConfigFromJson(read)).toEqual({ ok: true, config: read, warnings: [] });
});

test('a configuration without encryption has no field that is unknown to earlier versions', () => {
  expect(JSON.stringify(config({ Encryption: 'none' }))).not.toMatch(/Encryption|WireGuard/);
});

test('--encryption overrides the file', () => {
  const file = '{"Network": "10.5.0.0/16", "Encryption": "none"}';
  expect(networkConfigFromOptions({ encryption: 'sites' }, file)).toMatchObject({
    config: { Encryption: 'sites' },
  });
});

test.each([
  [{ Encryption: true }, 'Encryption must be "none" or "wireguard" or "sites", not true'],
  [{ Encryption: 'none', Backend: { Type: 'wireguard' } }, 'Encryption must be "wireguard" or "sites"'],
  [{ Encryption: 'sites', Backend: { Type: 'alloc' } }, 'the alloc backend does not forward packets'],
  [{ Encryption: 'sites', WireGuard: { ListenPort: 0 } }, 'ListenPort must be between 1 and 65535'],
  [
    { Encryption: 'sites', WireGuard: { Mode: 'ipv6' } },
    'Mode "ipv6" needs a network of that address family',
  ],
  [{ Encryption: 'sites', WireGuard: { PSK: 'hunter2' } }, 'PSK must be 32 bytes in base64'],
])('the encryption setting %j is rejected', (keys, text) => {
  expect(parse(keys)).toMatchObject({ refusal: { exitCode: 2, text: expect.stringContaining(text) } });
});

test.each([
  [{ WireGuard: {} }, 'nothing is encrypted'],
  [{ Encrypton: 'wireguard' }, 'did you mean "Encryption"'],
])('the ineffective encryption setting %j causes a warning', (keys, text) => {
  expect(parse(keys)).toMatchObject({ warnings: [{ text: expect.stringContaining(text) }] });
});

test('the preshared key appears neither in configuration diffs nor in a support bundle', () => {
  const withKey = config({ Encryption: 'sites', WireGuard: { PSK } });
  expect(configDifferences(config({ Encryption: 'sites' }), withKey)).toEqual([
    { key: 'WireGuard.PSK', from: null, to: '(secret)' },
  ]);
  expect(redact(JSON.stringify(withKey, null, 2), [])).not.toContain(PSK.slice(0, 8));
});

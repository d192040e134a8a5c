/** `config set KEY=VALUE`, applied to a normalised configuration. */
import { expect, test } from 'vitest';
import { applyAssignments, parseAssignment } from '../../../src/config/config-assignments.ts';
import type { NetworkConfig } from '../../../src/config/network-config.ts';

function assign(config: object, ...words: readonly string[]): NetworkConfig {
  return applyAssignments(
    config,
    words.flatMap((word) => parseAssignment(word) ?? []),
  );
}
const base = assign({}, 'Network=10.5.0.0/16', 'Backend.Type=host-gw', 'Backend.VNI=7');

test('changes one key in any letter case, keeps the others, and can change it back', () => {
  const encrypted = assign(base, 'encryption=wireguard', 'WireGuard.listenport=51000');
  expect(encrypted).toMatchObject({ ...base, Encryption: 'wireguard', WireGuard: { ListenPort: 51_000 } });
  expect(assign(encrypted, 'Encryption=none')).toEqual(base);
  expect(assign(base, 'Backend.Type=vxlan').Backend).toMatchObject({ Type: 'vxlan', VNI: 7 });
});

test('takes a list with commas, and restores the default for an empty value', () => {
  const open = assign(base, 'AllowedSources=192.0.2.0/24,198.51.100.0/24');
  expect(open.AllowedSources).toEqual(['192.0.2.0/24', '198.51.100.0/24']);
  expect(assign(open, 'AllowedSources=')).toEqual(base);
});

test('default subnet bounds follow a new network, and chosen ones stay', () => {
  const wider = assign(assign(base, 'SubnetMin=10.5.9.0'), 'Network=10.4.0.0/14');
  expect(wider).toMatchObject({ SubnetMin: '10.5.9.0', SubnetMax: '10.7.255.0' });
});

test.each(['FastPath=True', 'fast-path=true', 'FAST_PATH=TRUE'])('accepts %s', (word) => {
  expect(assign(base, word)).toEqual({ ...base, FastPath: true });
});

test("flannel's wireguard backend keeps the options of VXLAN and of WireGuard", () => {
  const custom = assign(base, 'Backend.Port=4789');
  const encrypted = assign(custom, 'Backend.Type=wireguard', 'Backend.ListenPort=51000');
  expect(encrypted).toMatchObject({ ...custom, Encryption: 'wireguard', WireGuard: { ListenPort: 51_000 } });
  expect(assign(encrypted, 'backend.type=WireGuard')).toEqual(encrypted);
});

test('a key without its section is corrected to the keys that have an effect', () => {
  expect(() => assign(base, 'MTU=1400')).toThrow('did you mean Backend.MTU?');
  expect(assign(base, 'Backend.MTU=1400').Backend).toMatchObject({ MTU: 1400 });
  expect(() => assign(base, 'Encryption=sites', 'mtu=1400')).toThrow('Backend.MTU or WireGuard.MTU?');
});

test.each([
  ['Encrytion=wireguard', 'did you mean "Encryption"'],
  ['Backend.VIN=2', '"VIN" is ignored'],
  ['WireGuard.ListenPort=5000', 'nothing is encrypted'],
  ['IPv6Network=fd05::/48', 'EnableIPv6=true'],
  ['Encryption=yes', 'Encryption'],
])('rejects %s', (word, message) => {
  expect(() => assign(base, word)).toThrow(message);
});

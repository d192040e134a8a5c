import { expect, test } from 'vitest';
import { commandVersion } from '../../../src/cluster/state/command.ts';
import {
  configDifferences,
  networkConfig,
  networkConfigFromJson,
} from '../../../src/config/network-config.ts';
import { configOf } from '../../support/samples/cluster-state.ts';

const IPV4 = { Network: '10.5.0.0/16' };
const DUAL_STACK = { ...IPV4, EnableIPv6: true, IPv6Network: 'fd05::/48' };
const allowing = (AllowedSources: unknown) => configOf(JSON.stringify({ ...DUAL_STACK, AllowedSources }));

test.each([
  [
    ['192.168.1.7', ' FD00:1::/64 '],
    ['192.168.1.7/32', 'fd00:1::/64'],
  ],
  [
    ['fd00:1::7', '192.168.2.0/24', '172.16.0.0/12'],
    ['172.16.0.0/12', '192.168.2.0/24', 'fd00:1::7/128'],
  ],
  [['192.168.1.0/24', '192.168.0.0/16', '192.168.0.0/16'], ['192.168.0.0/16']],
  [
    ['10.0.0.0/8', '::/0'],
    ['10.0.0.0/8', '::/0'],
  ],
])('AllowedSources %j is normalised to %j, which replicas accept', (written, normalised) => {
  const config = allowing(written);
  expect(config.AllowedSources).toEqual(normalised);
  expect(networkConfig(JSON.parse(JSON.stringify(config)))).toEqual(config);
});

test.each([
  ['192.168.1.0/24', 'must be a list of address ranges, not "192.168.1.0/24"'],
  [['lan'], '"lan" is not an address range'],
  [[24], '24 is not an address range'],
  [['192.168.1.0/33'], '"192.168.1.0/33" is not an address range'],
  [['192.168.1.0/24 accept'], 'is not an address range'],
  [['192.168.1.7/24'], 'Write "192.168.1.0/24" for the whole range, or "192.168.1.7" for one host'],
  [['10.5.3.0/24'], '10.5.3.0/24 is part of the container network 10.5.0.0/16'],
  [['fd00:1::/64'], 'fd00:1::/64 is an IPv6 range, but the network has no IPv6'],
  [Array.from({ length: 65 }, (_, i) => `192.168.${i}.0/24`), 'has 65 ranges, and the limit is 64'],
])('an invalid AllowedSources is rejected with its cause (%#)', (AllowedSources, message) => {
  const result = networkConfigFromJson({ ...IPV4, AllowedSources });
  expect(result.ok ? 'accepted' : `${result.refusal.text} ${result.refusal.fix}`).toContain(message);
});

test('AllowedSources needs feature level 7 only if it has a range', () => {
  const versionOf = (sources: unknown) =>
    commandVersion({ kind: 'set-config', expectedRevision: 1, moveLeases: false, config: allowing(sources) });
  expect([null, [], ['192.168.1.0/24']].map(versionOf)).toEqual([2, 2, 7]);
});

test('a change of AllowedSources is shown as one difference, and equal lists as none', () => {
  const lan = ['192.168.1.0/24'];
  expect(configDifferences(allowing(lan), allowing(lan))).toEqual([]);
  expect(configDifferences(allowing(lan), allowing([...lan, 'fd00:1::/64']))).toEqual([
    { key: 'AllowedSources', from: '192.168.1.0/24', to: '192.168.1.0/24, fd00:1::/64' },
  ]);
});

/** The checks of `doctor` on a host that has the bridge of a named network. */
import { expect, test } from 'vitest';
import { ISOLATION_TABLE } from '../../../../src/dataplane/firewall/rules/networks/bridge-filter.ts';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { chain, engine, leases, OTHER, OWN, ourChains, state } from '../../../support/samples/doctor.ts';
import { withKernel, withPart, withRules } from './damages.ts';

const BRIDGE = 'tsfl-00000000aa';
const networks = {
  list: [{ id: '00000000aa', name: 'shop', range: toCidr('10.6.0.0/16'), internal: false, removingOn: [] }],
  slots: [OWN, OTHER].map((nodeId, index) => ({ nodeId, slot: index + 1 })),
};
const bridge = state.links
  .filter(({ name }) => name === 'docker0')
  .map((link) => ({ ...link, name: BRIDGE }));
const isolated = [...ourChains, chain(ISOLATION_TABLE, 'tsf-forward')];
const accepting = withRules('TSFLANNEL-FORWARD', (rules) => [
  ...['-i', '-o'].map((side) => `-A TSFLANNEL-FORWARD ${side} tsfl-+ -j ACCEPT`),
  ...rules,
]);
const host: HostRecord = withPart(
  'firewall',
  { nftables: isolated },
  withKernel({ links: [...state.links, ...bridge] }, { ...accepting, snapshot: { ...leases, networks } }),
);

const findings = (record: HostRecord): readonly string[] =>
  examine(record).flatMap((result) => result.findings.map(({ text, fix }) => `${text} ${fix}`));

test('a healthy host with a named network passes', () => {
  expect(findings(host)).toEqual([]);
});

const foreign = chain('theirs', 'f', {
  hook: 'forward',
  policy: 'drop',
  rules: ['ip daddr 10.5.0.0/16 accept'],
});
const largeMtu = engine.networks.map((network) => ({
  ...network,
  name: 'shop',
  device: BRIDGE,
  subnets: [toCidr('10.6.0.0/16')],
  options: { 'com.docker.network.driver.mtu': '9000' },
  containers: [],
}));

test.each<[string, HostRecord, RegExp]>([
  [
    'a rule that drops only its packets',
    withPart('firewall', { nftables: [...isolated, foreign] }, host),
    /policy drop.*from and to 10\.6\.0\.0\/16 before/,
  ],
  [
    'a missing isolation table',
    withPart('firewall', { nftables: ourChains }, host),
    /tsflannel-networks does not exist/,
  ],
  [
    "a container's large MTU",
    withPart('kernel', { ports: [{ bridge: BRIDGE, name: 'v', mtu: 9000 }] }, host),
    /MTU of containers on tsfl-00000000aa/,
  ],
  [
    "the Docker network's large MTU",
    withPart('engine', { networks: [...engine.networks, ...largeMtu] }, host),
    /MTU of the Docker network shop/,
  ],
])('for a named network, doctor reports %s', (_, record, expected) => {
  expect(findings(record)).toEqual([expect.stringMatching(expected)]);
});

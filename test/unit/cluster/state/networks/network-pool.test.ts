/** Which range a new named network gets, and which clusters can have one. */
import { describe, expect, test } from 'vitest';
import {
  creationError,
  overlapWithNetworks,
} from '../../../../../src/cluster/state/networks/network-commands.ts';
import { freeRange } from '../../../../../src/cluster/state/networks/network-pool.ts';
import type { ClusterState } from '../../../../../src/cluster/state/state.ts';
import { networkConfigFromJson } from '../../../../../src/config/network-config.ts';
import { levelFor } from '../../../../../src/config/setting-levels.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { acquireCommand, cluster, configOf, node } from '../../../../support/samples/cluster-state.ts';

const NETWORK = '10.5.0.0/16';

function stateWith(config: object): ClusterState {
  const replica = cluster(1);
  replica.expect('acquired', acquireCommand(1));
  return { ...replica.state, config: configOf(JSON.stringify({ Network: NETWORK, ...config })) };
}

describe('the range of a new network', () => {
  test.each([
    ['follows the shared network', {}, [], '10.6.0.0/16'],
    [
      'skips every /16 with an occupied address',
      {},
      ['10.6.255.255/32', '10.7.0.0/24', '10.8.0.0/15'],
      '10.10.0.0/16',
    ],
    ["skips the VPNs' default range", {}, ['10.6.0.0/15'], '10.9.0.0/16'],
    [
      "is the VPNs' default range if nothing else is free",
      { NetworkPool: '10.8.0.0/15' },
      ['10.9.0.0/16'],
      '10.8.0.0/16',
    ],
    ['skips allowed sources', { AllowedSources: ['10.6.1.0/24'] }, [], '10.7.0.0/16'],
    ['ignores allowed sources that cover the pool', { AllowedSources: ['0.0.0.0/0'] }, [], '10.6.0.0/16'],
    ['wraps around at the end of the pool', { Network: '10.255.0.0/16' }, [], '10.0.0.0/16'],
    ['comes from the configured pool', { NetworkPool: '172.20.0.0/14' }, ['172.20.0.0/16'], '172.21.0.0/16'],
    ['does not exist if a route covers the pool', {}, ['10.0.0.0/8'], null],
  ])('%s', (_, config, occupied, expected) => {
    expect(freeRange(stateWith(config), occupied.map(toCidr))).toBe(expected);
  });

  test('is larger than a /16 if a host has a slot beyond 255', () => {
    expect(freeRange({ ...stateWith({}), slots: new Map([[node(1), 256]]) }, [])).toBe('10.6.0.0/15');
  });
});

describe('NetworkPool', () => {
  test('needs feature level 7, unless it is the default', () => {
    expect(levelFor(stateWith({ NetworkPool: '10.128.0.0/9' }).config)).toBe(7);
    expect(levelFor(stateWith({ NetworkPool: '10.0.0.0/8' }).config)).toBe(5);
  });

  test.each(['10.1.0.0/17', '10.0.0.0/7', '10.0.0.1/8', '127.0.0.0/8', 'fd00::/16', 'pool', 8])(
    '%s is rejected',
    (NetworkPool) => {
      expect(networkConfigFromJson({ Network: NETWORK, NetworkPool })).toMatchObject({
        refusal: { exitCode: 2, text: expect.stringContaining('NetworkPool') },
      });
    },
  );
});

test.each([
  ['the alloc backend', { Backend: { Type: 'alloc' } }, /alloc/],
  ['IPv6 only', { EnableIPv4: false, EnableIPv6: true, IPv6Network: 'fd05::/48' }, /IPv4/],
])('%s and named networks exclude each other, whichever comes first', (_, config, reason) => {
  const unsuitable = stateWith(config);
  expect(creationError(unsuitable, 'shop')?.text).toMatch(reason);
  const networks = [
    { id: '0000000001', name: 'shop', range: toCidr('10.6.0.0/16'), internal: false, removingOn: [] },
  ];
  expect(overlapWithNetworks({ ...stateWith({}), networks }, unsuitable.config)?.text).toMatch(reason);
});

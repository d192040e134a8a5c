import { expect, test } from 'vitest';
import type { FirewallConfig } from '../../../../../../src/dataplane/firewall/rules/config.ts';
import {
  findLocalBridges,
  localBridgesChain,
} from '../../../../../../src/dataplane/firewall/rules/main/local-bridges.ts';
import type { Link } from '../../../../../../src/lib/net/link.ts';
import { firewallConfig } from '../../../../../support/samples/firewall-config.ts';
import { link } from '../../../../../support/samples/kernel.ts';

const COMPOSE = 'br-0123456789ab';
const USUAL = localBridgesChain().rules;
const ENGINE = {
  version: '28.5.2',
  firewallBackend: 'iptables',
  networks: [{ device: 'shop0', subnets: [], options: {} }],
} as const;

function bridge(name: string, port = 'veth1a2b3c4', kind: string | null = 'veth'): readonly Link[] {
  return [link(name, 5, { kind: 'bridge' }), link(port, 6, { kind, master: 5 })];
}

function rulesFor(links: readonly Link[], more: Partial<FirewallConfig> = {}): readonly string[] {
  return localBridgesChain(findLocalBridges(firewallConfig({ engine: ENGINE, ...more }), links)).rules;
}

test.each([COMPOSE, 'docker0', 'podman1', 'tsfl-0123456789', 'virbr0'])(
  'a new bridge %s changes no rule',
  (name) => {
    expect(rulesFor(bridge(name))).toEqual(USUAL);
  },
);

test("accepts a Docker network's bridge with a name of the user's, unless it has a network card", () => {
  expect(rulesFor(bridge('shop0'))).toContain('iifname { "docker0", "shop0", "tsfl0" } accept');
  expect(rulesFor(bridge('shop0', 'eth1', null))).toEqual(USUAL);
});

test.each([
  ["another program's bridge", bridge('br-lan')],
  ['a bridge with a network card', bridge(COMPOSE, 'eth1', null)],
  ["a bridge with a system container's card", bridge('docker0', 'eth1')],
  ['a bridge with a tunnel', bridge(COMPOSE, 'tap0', 'tun')],
  ['a VLAN on a bridge', [link('br-lan.7', 5, { kind: 'vlan' })]],
])('excepts %s', (_, links) => {
  expect(rulesFor(links)).toEqual([`iifname "${links[0]?.name}" return`, ...USUAL]);
});

test('excepts the uplink', () => {
  expect(rulesFor(bridge(COMPOSE), { iface: COMPOSE })[0]).toBe(`iifname "${COMPOSE}" return`);
});

test('uses no prefix beside a foreign bridge whose name nft cannot write', () => {
  expect(rulesFor(bridge('br-"lan'))).toEqual(['iifname { "docker0", "tsfl0" } accept']);
});

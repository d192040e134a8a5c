import { expect, test } from 'vitest';
import { awaitedPodBridges, cniZones } from '../../../../../src/dataplane/firewall/inspection/cni-zones.ts';
import type { FirewallConfig } from '../../../../../src/dataplane/firewall/rules/config.ts';
import { NO_RULES } from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { withCniAccepts } from '../../../../../src/dataplane/firewall/rules/iptables/cni-accepts.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import type { Link } from '../../../../../src/lib/net/link.ts';
import { firewallConfig, firewallFamily } from '../../../../support/samples/firewall-config.ts';
import { address, link } from '../../../../support/samples/kernel.ts';

const FAMILY = firewallFamily({ subnet: toCidr('10.5.1.0/24'), draining: [toCidr('10.5.9.0/24')] });

interface Host {
  readonly ip?: string;
  readonly links?: readonly Link[];
  readonly forward?: readonly string[];
  readonly config?: Partial<FirewallConfig>;
}

/** The zones of a host with the policy DROP, on which `bridge` has the index 2. */
function zonesOf(bridge: string, { ip = '10.5.1.1', links = [], forward = [], config }: Host = {}) {
  const interfaces = {
    links: [link(bridge, 2, { kind: 'bridge' }), ...links],
    addresses: [address(bridge, ip, { prefixLength: 24 })],
  };
  const filter = new Map([['FORWARD', { policy: 'DROP', rules: forward }]]);
  const present = { ...NO_RULES, tables: { ...NO_RULES.tables, filter } };
  return cniZones(firewallConfig({ families: [FAMILY], ...config }), FAMILY, interfaces, present);
}

const engine = {
  version: '28.2.1',
  firewallBackend: 'iptables',
  networks: [{ device: 'apps', subnets: [FAMILY.subnet], options: {} }],
} as const;

test.each<[string, string, Host]>([
  ['docker0', 'docker0', {}],
  ['the network tsflannel', 'tsfl0', {}],
  ['a bridge that Docker reports', 'apps', { config: { engine } }],
  ['a bridge that a stopped Docker has rules for', 'apps', { forward: ['-A FORWARD -o apps -j DOCKER'] }],
  ['a bridge with a network card', 'br0', { links: [link('eth1', 3, { master: 2 })] }],
  ["another cluster's CNI bridge", 'cni0', { ip: '10.42.0.1' }],
  ['a bridge whose name no rule can match', 'a"b', {}],
])('%s is not opened', (_, bridge, host) => {
  expect(zonesOf(bridge, host)).toBeNull();
});

test('a node without a bridge for pods accepts only node ports', () => {
  const zones = zonesOf('virbr0', { ip: '192.168.122.1', config: { masqueradesPods: true } });
  const nodePorts = expect.stringContaining('10.5.0.0/16 -m conntrack --ctstate DNAT');
  expect(withCniAccepts(null, zones)?.routing).toEqual([nodePorts, nodePorts]);
});

test("a host that is set up for pods awaits their bridge, unless Docker's bridge has the subnet", () => {
  const config = firewallConfig({ masqueradesPods: true });
  const bare = { links: [], addresses: [] };
  const withDocker = {
    links: [link('docker0', 2, { kind: 'bridge' })],
    addresses: [address('docker0', '10.5.1.1', { prefixLength: 24 })],
  };
  expect(awaitedPodBridges(config, FAMILY, bare)).toEqual([{ bridge: 'cni0', range: FAMILY.subnet }]);
  expect(awaitedPodBridges(config, FAMILY, withDocker)).toEqual([]);
  expect(awaitedPodBridges(firewallConfig(), FAMILY, bare)).toEqual([]);
});

test('pods in a former subnet stay connected while it drains', () => {
  expect(zonesOf('cni0', { ip: '10.5.9.1' })?.pods).toEqual([{ bridge: 'cni0', range: '10.5.9.0/24' }]);
});

test("pods reach a LAN behind a bridge that is named like Docker's", () => {
  const links = [
    link('br-lan', 3, { kind: 'bridge' }),
    link('eth1', 4, { master: 3 }),
    link('br-0123456789ab', 5, { kind: 'bridge' }),
  ];
  const rules = withCniAccepts(null, zonesOf('cni0', { links }))?.routing ?? [];
  const dropped = rules.flatMap((rule) => / -o (\S+) -j DROP$/.exec(rule)?.[1] ?? []);
  expect(dropped).toEqual(['br-0123456789ab', 'docker0', 'tsfl0']);
});

test('the routing filter stays, behind the accepts', () => {
  const filter = {
    routing: ['-A TSFLANNEL-ROUTING -j TSFLANNEL-FROM-LAN'],
    fromLan: ['-A TSFLANNEL-FROM-LAN -j DROP'],
  };
  const rules = withCniAccepts(filter, zonesOf('cni0'));
  expect(rules?.routing.slice(-2)).toEqual([
    '-A TSFLANNEL-ROUTING -s 10.5.1.0/24 -i cni0 -j ACCEPT',
    ...filter.routing,
  ]);
  expect(rules?.fromLan).toEqual(filter.fromLan);
});

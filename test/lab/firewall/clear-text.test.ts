/**
 * The firewall of an encrypted network on a real kernel, with routes that lead past the tunnel. A veth stands in for the
 * WireGuard device. One neighbour is at the other end of every interface, and has all addresses that packets come from.
 */
import { expect, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { mainTable } from '../../../src/dataplane/firewall/rules/main/main-table.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import type { Host } from '../../support/lab/lab.ts';
import { labConfig, runTool } from '../../support/lab/lab-firewall.ts';
import { arrives } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const [NEAR, FAR, ROUTER] = ['10.99.1.12', '10.99.2.13', '10.99.1.1'];
/** Containers of peers: one in the network, and one in a subnet that is left of an earlier network. */
const [PEER, FORMER] = ['10.5.2.2', '10.4.2.2'];
const OWN = '10.5.1.1';

let host: Host;
let other: Host;
useLab(async (lab) => {
  const l2 = await lab.l2('x');
  host = await lab.host('a', { l2, address: '10.99.1.11/24' });
  other = await lab.host('b', { l2, address: `${NEAR}/24` });
  const links = ['flannel-wg', 'eth1'];
  await host.configure([
    ...links.map((name) => `link add ${name} up type veth peer name ${name} netns ${other.netns}`),
    `address add ${OWN}/32 dev lo`,
  ]);
  await other.configure([
    ...links.map((name) => `link set ${name} up`),
    ...[FAR, ROUTER, PEER, FORMER].map((ip) => `address add ${ip}/32 dev lo`),
  ]);
  for (const each of [host, other]) await each.sysctl('net.ipv4.conf.all.rp_filter', 2);
});

/** Loads the rules, and routes all packets between the two through one interface. */
async function arrange(
  scope: string,
  iface: string,
  nextHop: string,
  more: Partial<FirewallConfig> = {},
): Promise<void> {
  const base = labConfig('10.5.1.0/24', ['10.99.1.11', NEAR, FAR], more);
  const ifaces = scope === 'sites' ? ['flannel-wg', 'eth0'] : ['flannel-wg'];
  const peers = ifaces.flatMap((iface) =>
    ['10.5.2.0/24', '10.4.2.0/24'].map((subnet) => ({ subnet: toCidr(subnet), iface, mac: null })),
  );
  const encrypted = {
    tunnel: { device: 'flannel-wg' },
    clearTextPeers: scope === 'sites' ? [toIp(NEAR)] : [],
  };
  const needs = { filterSubnet: false, acceptMark: null, openBridges: [] };
  const tables = base.families.map((family) =>
    tableText('tsflannel', mainTable({ ...base, peers }, { ...family, ...encrypted }, needs)),
  );
  await runTool(host, 'nft -f -', `flush ruleset\n${tables.join('')}`);
  await host.ip(`route replace default via ${nextHop} dev ${iface} onlink`);
  await other.ip(`route replace ${OWN} dev ${iface}`);
}

test.each([
  ['wireguard', 'flannel-wg', NEAR, { out: true, in: true }],
  ['wireguard', 'eth0', NEAR, { out: false, in: false }],
  ['wireguard', 'eth1', ROUTER, { out: false, in: false }],
  ['sites', 'eth0', NEAR, { out: true, in: true }],
  ['sites', 'eth0', ROUTER, { out: false, in: true }],
])('with "%s", by %s and %s, packets of containers pass: %j', async (scope, iface, nextHop, passes) => {
  await arrange(scope, iface, nextHop);
  const check = async (peer: string): Promise<void> => {
    const [out, back] = await Promise.all([
      arrives({ from: host, source: OWN, to: other, destination: peer }, passes.out),
      arrives({ from: other, source: peer, to: host, destination: OWN }, passes.in),
    ]);
    expect({ out, in: back }, peer).toEqual(passes);
  };
  await Promise.all([PEER, FORMER].map(check));
});

test.each([
  ['flannel-wg', true],
  ['eth0', false],
])("with flannel's rules, packets of pods pass by %s: %s", async (iface, passes) => {
  await arrange('wireguard', iface, NEAR, { flannelRules: { opensTunnel: false, acceptsInIptables: true } });
  const results = await Promise.all([
    arrives({ from: host, source: OWN, to: other, destination: PEER }, passes),
    arrives({ from: other, source: PEER, to: host, destination: OWN }, passes),
  ]);
  expect(results).toEqual([passes, passes]);
});

test.each([
  ['wireguard', NEAR, false],
  ['sites', NEAR, true],
  ['sites', FAR, false],
])(
  'with "%s", clear text from the member %s reaches the host\'s subnet: %s',
  async (scope, member, passes) => {
    await arrange(scope, 'eth0', ROUTER);
    expect(await arrives({ from: other, source: member, to: host, destination: OWN }, passes)).toBe(passes);
  },
);

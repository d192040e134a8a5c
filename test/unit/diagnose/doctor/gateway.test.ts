import { describe, expect, test } from 'vitest';
import type { Clients } from '../../../../src/dataplane/firewall/rules/main/gateway-filter.ts';
import { mainTable } from '../../../../src/dataplane/firewall/rules/main/main-table.ts';
import { gatewayNotes } from '../../../../src/diagnose/doctor/checks/gateway.ts';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { commandLine } from '../../../support/manual/manual.ts';
import { chain, filter, healthy, leases } from '../../../support/samples/doctor.ts';
import { firewallConfig, firewallFamily } from '../../../support/samples/firewall-config.ts';
import { interfacesOf } from '../../dataplane/firewall/inspection/interface-samples.ts';
import { natOf } from '../../dataplane/firewall/inspection/nat-samples.ts';
import { withKernel, withPart } from './damages.ts';

const LXC = 'lxcbr0 bridge 10.0.3.1/24 veth1';

interface Setup {
  readonly nat?: readonly string[];
  readonly links?: readonly string[];
  /** Null for a host without the gateway filter. */
  readonly admitted?: readonly Clients[] | null;
  readonly hasDrops?: boolean;
  readonly hasKubelet?: boolean;
  readonly allowed?: readonly string[];
  readonly exits?: readonly string[];
  readonly lacks?: 'program';
}

function hostWith(setup: Setup): HostRecord {
  const { nat = ['-o eth0 -j MASQUERADE'], links = [], admitted = [], hasDrops = true, allowed = [] } = setup;
  const cniLinks = { names: ['nomad'], prefixes: [], exceptions: [] };
  const gateway = admitted && { isGateway: hasDrops, admitted, cniLinks };
  const needs = { openBridges: [], filterSubnet: false, acceptMark: null, gateway };
  const nftables = mainTable(firewallConfig(), firewallFamily(), needs).chains.map(({ name, rules }) =>
    chain('tsflannel', name, { rules }),
  );

  const { exits = [], lacks = null } = setup;
  const kubelet = setup.hasKubelet && { 'KUBE-KUBELET-CANARY': { policy: '-', rules: [] } };
  const iptables = [
    { family: 4, filter: { ...filter, ...kubelet }, raw: {}, others: [], foreignNat: natOf(nat), lacks },
  ] as const;

  const snapshot = { ...leases, config: { ...leases.config, AllowedSources: allowed.map(toCidr) } };
  const host = withKernel(interfacesOf(['docker0 bridge 10.5.1.1/24', ...links]), { ...healthy, snapshot });
  return withPart('firewall', { iptables, nftables }, withPart('kernel', { exits }, host));
}

const notesOf = (setup: Setup): string => gatewayNotes(hostWith(setup)).join('\n');

test('doctor says that the clients are kept out, and what AllowedSources would open', () => {
  expect(JSON.stringify(examine(hostWith({})))).toMatch(
    /other machines \(-A POSTROUTING -o eth0.*kept out.*AllowedSources.*every port.*FORWARD and DOCKER-USER/,
  );
});

test('a masquerade in nftables is noted too', () => {
  expect(notesOf({ nat: ['iifname "wg0" masquerade'] })).toContain('iifname "wg0" masquerade');
});

test('the masquerade of containers makes no host a gateway', () => {
  const nat = ['-s 172.17.0.0/16 ! -o docker0 -j MASQUERADE', '-s 10.5.0.0/16 -o eth0 -j MASQUERADE'];
  expect(notesOf({ nat, links: [LXC] })).toBe('');
});

describe('the closing step of an open gateway', () => {
  const VPN = 'wg0 wireguard 10.8.0.1/24';
  const LINKS = [VPN, 'eth1 veth 192.168.1.1/24', 'virbr0 bridge 192.168.122.1/24 vnet0'];
  const BY_HAND = 'drop the new connections from their interface to 10.5.0.0/16';
  const stepOf = (setup: Setup): string => notesOf({ links: LINKS, ...setup, admitted: null });
  const interfacesIn = (step: string): readonly string[] => step.match(/(?<=-I FORWARD -i )\S+/g) ?? [];

  test("is the manual's command, and says that doctor will not see it", () => {
    const step = stepOf({ links: [VPN] });
    expect(step).toContain(`"${commandLine('lan.md', '-i wg0 -d 10.5.0.0/16')}"`);
    expect(step).toMatch(/reach all containers.*doctor does not see such a drop/);
  });

  test.each([
    [['-s 10.8.0.0/24 -o eth0 -j MASQUERADE'], ['wg0']],
    [['-s 10.8.0.2/32 -j SNAT --to-source 10.0.0.11'], ['wg0']],
    [['iifname "wg0" masquerade'], ['wg0']],
    [['-s 192.168.122.0/24 ! -d 192.168.122.0/24 -p udp -j MASQUERADE'], ['virbr0']],
    [['-o eth0 -j MASQUERADE'], ['wg0', 'eth1', 'virbr0']],
    [['-o wg0 -j MASQUERADE'], ['eth1', 'virbr0']],
    [['-s 10.8.0.0/24 -j MASQUERADE', '-d 192.168.1.2/32 -p tcp --dport 80 -j MASQUERADE'], ['wg0']],
  ])('for %j names %j', (nat, names) => {
    expect(interfacesIn(stepOf({ nat }))).toEqual(names);
  });

  test("for Tailscale's mark names its interface, which has a single address, and no LAN", () => {
    const links = ['tailscale0 tun 100.64.0.7/32', 'eth1 veth 192.168.1.1/24', 'bond0 bond 192.168.2.1/24'];
    const nat = ['-m mark --mark 0x40000/0xff0000 -j MASQUERADE'];
    expect(interfacesIn(stepOf({ nat, links }))).toEqual(['tailscale0']);
  });

  test.each<[string, Setup]>([
    ['the uplink', { links: ['eth0 veth 10.0.0.11/24'] }],
    ["a second card on the members' LAN", { links: ['eth1 veth 10.0.0.77/24'] }],
    ["a bridge of LXC's containers", { links: [LXC] }],
    ['the default route', { links: [VPN], exits: ['wg0'] }],
    ["the cluster's tunnel", { links: ['flannel.1 vxlan 10.5.1.0/32'] }],
    ['a bridge of Docker with a virtual machine', { links: ['br-0123456789ab bridge 172.18.0.1/16 tap0'] }],
    ['a name that a shell would interpret', { links: ['wg$x wireguard 10.8.0.1/24'] }],
    ['a VPN that is down', { nat: ['-s 10.9.0.0/24 -j MASQUERADE'] }],
    ['a host without iptables', { lacks: 'program' }],
  ])('has no command for %s', (_, setup) => {
    expect(stepOf(setup)).toContain(BY_HAND);
    expect(stepOf(setup)).not.toContain('"iptables');
  });

  test('says so if the command covers only some clients', () => {
    const step = stepOf({ nat: ['-s 10.8.0.0/24 -j MASQUERADE', '-s 10.9.0.0/24 -j MASQUERADE'] });
    expect([interfacesIn(step), step]).toEqual([['wg0'], expect.stringContaining(BY_HAND)]);
  });

  test('spares each range of AllowedSources', () => {
    expect(stepOf({ links: [VPN], allowed: ['10.8.0.0/28', '10.8.0.64/28'] })).toContain(
      '-d 10.5.0.0/16 ! -s 10.8.0.0/28 -m iprange ! --src-range 10.8.0.64-10.8.0.79 -m conntrack',
    );
  });
});

test('an accept for the container range is not called an admitted client', () => {
  expect(notesOf({ admitted: [{ src: '10.5.0.0/16' }] })).toContain('They are kept out');
});

test('admitted clients are listed, without the allowed sources that this host does not masquerade', () => {
  const admitted = [{ in: 'wg0' }, { src: '10.8.1.0/24', protocol: 'tcp', port: '443' }];
  const allowed = ['10.8.2.0/24', '192.168.1.0/24'];
  expect(notesOf({ nat: ['-s 10.8.0.0/16 -j MASQUERADE'], admitted, allowed })).toMatch(
    /partly admitted.*: 10.8.2.0\/24 in "AllowedSources", iifname "wg0", ip saddr 10.8.1.0\/24 tcp dport 443\. /,
  );
});

test('a long list of admitted clients is shortened', () => {
  const admitted = Array.from({ length: 256 }, (_, index) => ({ in: `ppp${index}` }));
  expect(notesOf({ admitted })).toContain('"ppp3", and 252 more.');
});

test('clients are not called kept out before the agent has seen the masquerade', () => {
  expect(notesOf({ hasDrops: false })).toContain('They keep their own addresses');
});

test('containers that the filter cuts off are named', () => {
  const links = [LXC, 'nomad bridge 172.26.64.1/20 veth2', 'cni0 bridge 10.42.0.1/24 veth3 tap0'];
  expect(notesOf({ links })).toMatch(
    /cuts off the containers on lxcbr0 \(10.0.3.0\/24\), cni0 \(10.42.0.0\/24\) from .*AllowedSources/,
  );
});

test.each<Setup>([{ allowed: ['10.0.3.0/24'] }, { admitted: [{ in: 'lxcbr0' }] }, { admitted: null }])(
  'containers are not called cut off with %j',
  (setup) => {
    expect(notesOf({ ...setup, links: [LXC] })).not.toContain('cuts off');
  },
);

test("an interface that stays open for a kubelet's pods is named", () => {
  const setup = { links: ['ovn0 openvswitch 100.64.0.2/16'], hasKubelet: true };
  expect(notesOf({ ...setup, admitted: [{ in: 'ovn0' }] })).toContain(
    'pods cannot be told from other machines on ovn0',
  );
  expect(notesOf(setup)).not.toContain('pods');
});

import { expect, test } from 'vitest';
import { checkHostSettings } from '../../../../src/diagnose/host/checks.ts';
import type { HostNeeds } from '../../../../src/diagnose/host/host-needs.ts';
import type { HostSettings } from '../../../../src/diagnose/host/host-settings.ts';
import { macFromBytes } from '../../../../src/lib/net/mac.ts';

const mac = macFromBytes(Buffer.from('020000000001', 'hex'));
const needs: HostNeeds = {
  iface: 'eth0.7',
  devices: [{ name: 'flannel.1', mac, family: 4 }],
  inbound: [],
  isContested: true,
  ipv4: true,
  ipv6: true,
};
const sysctls = {
  'net/ipv4/ip_forward': '1',
  'net/ipv4/conf/all/rp_filter': '0',
  'net/ipv4/conf/eth0.7/rp_filter': '2',
  'net/ipv4/conf/eth0.7/forwarding': '1',
  'net/ipv4/conf/flannel.1/rp_filter': '0',
  'net/ipv4/conf/flannel.1/forwarding': '1',
  'net/ipv6/conf/all/forwarding': '1',
  'net/ipv6/conf/eth0.7/accept_ra': '2',
};

/** A host with all programs, none of which works against the container network. */
const friendly: HostSettings = {
  networkd: { keepsRoutes: true, keepsRules: true },
  networkManager: [],
  devices: [{ name: 'flannel.1', mac, linkFile: '/usr/lib/x.link', macPolicy: 'persistent' }],
  sysctls,
  firewalls: [],
  closedPorts: [],
};

function problems(change: Partial<HostSettings>, want: Partial<HostNeeds> = {}): readonly string[] {
  return checkHostSettings({ ...friendly, ...change }, { ...needs, ...want }).map(
    ({ code, severity, text, fix }) => {
      expect(severity).toBe('warning');
      expect(fix).toMatch(/\.$/);
      return `${code}: ${text}`;
    },
  );
}

function withSysctl(key: keyof typeof sysctls, value: string): Partial<HostSettings> {
  return { sysctls: { ...sysctls, [key]: value } };
}

test('a host with no interfering programs gets no warnings', () => {
  expect(problems({})).toEqual([]);
});

test('a host without network managers or firewalls, or with unreadable files, gets no warnings', () => {
  const unknown = { devices: [{ name: 'flannel.1', mac: null, linkFile: null, macPolicy: null }] };
  expect(
    problems({ networkd: null, networkManager: null, ...unknown, sysctls: {}, closedPorts: [] }),
  ).toEqual([]);
});

const udev = { name: 'flannel.1', linkFile: '/usr/lib/systemd/network/99-default.link', macPolicy: null };

test.each<[what: string, change: Partial<HostSettings>, problem: string]>([
  [
    'networkd removes routes and rules',
    { networkd: { keepsRoutes: false, keepsRules: false } },
    'networkd-foreign-routes: systemd-networkd removes the routes and routing rules of other programs',
  ],
  [
    'networkd removes rules only',
    { networkd: { keepsRoutes: true, keepsRules: false } },
    'networkd-foreign-routes: systemd-networkd removes the routing rules of other programs',
  ],
  [
    'NetworkManager manages the device',
    { networkManager: ['flannel.1'] },
    'network-manager-device: NetworkManager manages flannel.1,',
  ],
  [
    'udev chose another MAC',
    { devices: [{ ...udev, mac: '02:ff:00:00:00:02', macPolicy: 'persistent' }] },
    'device-mac-changed: flannel.1 has the MAC 02:ff:00:00:00:02, but other hosts send to 02:00:00:00:00:01: /usr/lib/systemd/network/99-default.link lets udev choose one (MACAddressPolicy=persistent).',
  ],
  [
    'another program changed the MAC',
    { devices: [{ ...udev, mac: '02:ff:00:00:00:02', macPolicy: 'none' }] },
    'device-mac-changed: flannel.1 has the MAC 02:ff:00:00:00:02, but other hosts send to 02:00:00:00:00:01.',
  ],
  [
    'forwarding was turned off',
    withSysctl('net/ipv4/ip_forward', '0'),
    'forwarding-off: Forwarding is off (net.ipv4.ip_forward is 0)',
  ],
  [
    'forwarding was turned off on one interface',
    withSysctl('net/ipv4/conf/flannel.1/forwarding', '0'),
    'forwarding-off: Forwarding is off (net.ipv4.conf.flannel/1.forwarding is 0)',
  ],
  [
    'IPv6 forwarding was turned off',
    withSysctl('net/ipv6/conf/all/forwarding', '0'),
    'forwarding-off: Forwarding is off (net.ipv6.conf.all.forwarding is 0)',
  ],
  [
    'the reverse path filter of the interface is strict',
    withSysctl('net/ipv4/conf/eth0.7/rp_filter', '1'),
    'strict-reverse-path: net.ipv4.conf.eth0/7.rp_filter is 1, so eth0.7 drops',
  ],
  [
    'the reverse path filter of all interfaces is strict',
    withSysctl('net/ipv4/conf/all/rp_filter', '1'),
    'strict-reverse-path: net.ipv4.conf.all.rp_filter is 1, so flannel.1 drops',
  ],
  [
    'router advertisements are accepted only without forwarding',
    withSysctl('net/ipv6/conf/eth0.7/accept_ra', '1'),
    'router-advertisements-ignored: net.ipv6.conf.eth0/7.accept_ra is 1',
  ],
])('a warning is reported when %s', (_, change, problem) => {
  expect(problems(change)).toEqual([expect.stringContaining(problem)]);
});

test('a strict rp_filter is no problem on a card that is only assumed to be an uplink', () => {
  const strict = withSysctl('net/ipv4/conf/eth0.7/rp_filter', '1');
  expect(problems(strict, { iface: 'lo', uplinks: ['eth0.7'], areUplinksAssumed: true })).toEqual([]);
});

test('a loose rp_filter for all interfaces overrides a strict one on a single interface', () => {
  const both = { ...sysctls, 'net/ipv4/conf/all/rp_filter': '2', 'net/ipv4/conf/eth0.7/rp_filter': '1' };
  expect(problems({ sysctls: both })).toEqual([]);
});

test('IPv6 settings are ignored in an IPv4-only cluster', () => {
  expect(problems(withSysctl('net/ipv6/conf/all/forwarding', '0'), { ipv6: false })).toEqual([]);
});

test('IPv4 settings are ignored for an IPv6-only cluster or an IPv6 tunnel', () => {
  const strict = { ...sysctls, 'net/ipv4/conf/flannel.1/rp_filter': '1', 'net/ipv4/ip_forward': '0' };
  expect(problems({ sysctls: strict }, { ipv4: false })).toEqual([]);
  const devices = [{ name: 'flannel.1', mac, family: 6 }] as const;
  expect(problems(withSysctl('net/ipv4/conf/flannel.1/rp_filter', '1'), { devices })).toEqual([]);
});

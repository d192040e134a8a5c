import { expect, test } from 'vitest';
import { blockingSysctls, checkForwarding } from '../../../../src/diagnose/host/forwarding.ts';
import { bridgesInUse, type HostNeeds } from '../../../../src/diagnose/host/host-needs.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { forwardingKey } from '../../../../src/linux/proc/sysctl.ts';

const direct: HostNeeds = {
  iface: 'eth0',
  devices: [],
  inbound: [],
  ipv4: true,
  ipv6: true,
  peerIfaces: ['eth0'],
  bridges: ['docker0'],
};
const tunnelled: HostNeeds = { ...direct, peerIfaces: ['flannel-wg'] };
const routed: HostNeeds = { ...tunnelled, iface: 'lo', uplinks: ['eth0', 'eth1'], areUplinksAssumed: true };

test.each([
  ['the uplink of a direct path', 'eth0', direct, 'error', true],
  ['the bridge', 'docker0', tunnelled, 'error', true],
  ['the tunnel in use', 'flannel-wg', tunnelled, 'error', true],
  ['the uplink of a host without containers', 'eth0', { ...direct, bridges: [] }, 'warning', true],
  ['the uplink below a tunnel', 'eth0', tunnelled, 'warning', false],
  ['a card that is only assumed to be an uplink', 'eth1', routed, 'warning', false],
  ['a management card', 'eth1', direct, undefined, false],
  ['the bridge of an IPv6-only cluster', 'docker0', { ...direct, ipv4: false }, undefined, false],
])('the severity and the repair with forwarding off on %s', (_, iface, needs, severity, isRepaired) => {
  const key = forwardingKey(iface);
  expect(checkForwarding({ [key]: '0' }, needs)[0]?.severity).toBe(severity);
  expect(blockingSysctls({ [key]: '0' }, needs)).toEqual(isRepaired ? [key] : []);
});

test('a harmless setting does not hide the one that cuts containers off', () => {
  const sysctls = { [forwardingKey('eth0')]: '0', [forwardingKey('docker0')]: '0' };
  expect(checkForwarding(sysctls, tunnelled)[0]?.text).toContain('conf.docker0.forwarding');
});

test('IPv6 forwarding that is off is an error', () => {
  const sysctls = { 'net/ipv6/conf/all/forwarding': '0' };
  expect(checkForwarding(sysctls, direct)).toMatchObject([{ severity: 'error' }]);
});

test('foreign and empty bridges are not in use', () => {
  const names = ['cni0', 'tsfl-0000000001', 'docker0', 'tsfl-0000000002'];
  const bridges = names.map((name, index) => ({ name, index, kind: 'bridge' }));
  const ports = [0, 1, 2].map((master) => ({ name: `veth${master}`, master, kind: 'veth' }));
  const addresses = [{ iface: 'cni0', ip: toIp('10.5.1.1'), prefixLength: 24, scope: 'global' }] as const;

  const found = bridgesInUse({ links: [...bridges, ...ports], addresses }, [toCidr('10.5.1.0/24')]);
  expect(found).toEqual(['cni0', 'tsfl-0000000001']);
});

/** Which joins the leader refuses because they would add the first public path to an unencrypted cluster. */
import { expect, test } from 'vitest';
import { publicPathError } from '../../../../src/cluster/admission/first-public-path.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  acquireCommand,
  attributes,
  bootstrapCommand,
  configOf,
  joinCommand,
  node,
  profile,
  Replica,
} from '../../../support/samples/cluster-state.ts';

const [LAN, LAN_2, RENTED, RENTED_2] = ['10.0.0.1', '10.0.0.9', '203.0.113.1', '203.0.113.9'];
const DUAL = { EnableIPv6: true, IPv6Network: 'fd05::/48' };
const VXLAN = { Backend: { Type: 'vxlan' } };

const configWith = (keys: object) => configOf(JSON.stringify({ Network: '10.5.0.0/16', ...keys }));

/** Parses an IPv4 address, which may be followed by an IPv6 address and by the prefixes of its link. */
function endOf(text: string) {
  const [ipv4 = '', ipv6, ...prefixes] = text.split(' ');
  return { publicIp: toIp(ipv4), publicIpv6: ipv6 ? toIp(ipv6) : null, prefixes: prefixes.map(toCidr) };
}

function clusterOf(hosts: readonly string[], keys: object = {}): ClusterState {
  const replica = new Replica();
  for (const [index, text] of hosts.entries()) {
    const [n, { publicIp, publicIpv6 }] = [index + 1, endOf(text)];
    const member = { ...profile(n), address: publicIp };
    const config = configWith(publicIpv6 === null ? {} : DUAL);
    replica.expect('joined', n === 1 ? bootstrapCommand({ member, config }) : joinCommand(n, member));
    const announced = { ...attributes(n), publicIp, publicIpv6, interfaceIp: publicIp };
    replica.expect('acquired', acquireCommand(n, { attributes: announced }));
  }
  return { ...replica.state, config: configWith(keys) };
}

function joinOf(text: string, n = 9) {
  const uplink = endOf(text);
  return { publicKey: profile(n).publicKey, address: uplink.publicIp, uplink };
}

test.each([
  ['a public host in a private cluster', [LAN], RENTED_2, {}, RENTED_2],
  ['a private host beside a sole public one', [RENTED], LAN_2, {}, RENTED],
  ['a public neighbour of a sole public host', [RENTED], RENTED_2, {}, RENTED_2],
  ['a public host in a private cluster with VXLAN', [LAN, '10.0.0.2'], RENTED_2, VXLAN, RENTED_2],
  ['a neighbour of a sole public host with VXLAN', [RENTED], RENTED_2, VXLAN, RENTED_2],
  [
    'another IPv6 link',
    [`${LAN} 2001:db8:1::1`],
    `${LAN_2} 2001:db8:2::9 2001:db8:2::/64`,
    DUAL,
    '2001:db8:2::9',
  ],
  [
    'a routed part of one /64',
    [`${LAN} 2001:db8::1`],
    `${LAN_2} 2001:db8::9:9 2001:db8::9:0/112`,
    DUAL,
    '2001:db8::9:9',
  ],
])('refuses %s, with both ways on', (_, hosts, joiner, keys, address) => {
  expect(publicPathError(clusterOf(hosts, keys), joinOf(joiner))).toMatchObject({
    code: 'unencrypted-public-path',
    text: expect.stringContaining(`address ${address}.`),
    fix: expect.stringMatching(/port 51820.*Encryption=wireguard.*AllowUnencrypted=true/),
  });
});

test.each([
  ['private addresses', [LAN], '100.64.0.9', {}],
  ['an encrypted cluster', [LAN], RENTED_2, { Encryption: 'sites' }],
  ['a cluster that allows clear text', [LAN], RENTED_2, { AllowUnencrypted: true }],
  ['a cluster that forwards no packets', [LAN], RENTED_2, { Backend: { Type: 'alloc' } }],
  ['a cluster that has a public path already', [LAN, RENTED], RENTED_2, {}],
  ['global IPv6 on one link', [`${LAN} 2001:db8:1::1`], `${LAN_2} 2001:db8:1::9 2001:db8:1::/64`, DUAL],
  [
    'one link with a shorter prefix',
    [`${LAN} 2001:db8:0:1::1`],
    `${LAN_2} 2001:db8:0:2::9 2001:db8::/48`,
    DUAL,
  ],
  ['unique local IPv6 on two links', [`${LAN} fd00:1::1`], `${LAN_2} fd00:2::9 fd00:2::/64`, DUAL],
  [
    'global IPv6 that carries no containers',
    [`${LAN} 2001:db8:1::1`],
    `${LAN_2} 2001:db8:2::9 2001:db8:2::/64`,
    {},
  ],
])('admits a host with %s', (_, hosts, joiner, keys) => {
  expect(publicPathError(clusterOf(hosts, keys), joinOf(joiner))).toBeNull();
});

test('a host behind NAT counts with the address at which the leader sees it', () => {
  const join = { ...joinOf('192.168.1.50'), address: toIp(RENTED_2) };
  expect(publicPathError(clusterOf([LAN]), join)?.text).toContain(RENTED_2);
});

test('admits a host that states no uplink, as one with a VPN', () => {
  const { uplink: _, ...join } = joinOf(RENTED_2);
  expect(publicPathError(clusterOf([LAN]), join)).toBeNull();
});

test('admits a member that returns at a public address, also if a recovery has left only its lease', () => {
  const state = clusterOf([LAN, LAN_2]);
  const recovered = { ...state, members: new Map([...state.members].filter(([id]) => id === node(1))) };
  for (const each of [state, recovered]) {
    expect(publicPathError(each, joinOf(RENTED_2, 2))).toBeNull();
    expect(publicPathError(each, joinOf(RENTED_2, 3))).not.toBeNull();
  }
});

test('turning the encryption off is a choice of clear text, unlike VXLAN with a public address in --peers', () => {
  const state = clusterOf([LAN]);
  const configs = state.history.configs.map((one) => ({
    ...one,
    config: configWith({ Encryption: 'wireguard' }),
  }));
  expect(publicPathError({ ...state, history: { ...state.history, configs } }, joinOf(RENTED_2))).toBeNull();
  const peers = [toIp(RENTED_2)];
  expect(publicPathError({ ...clusterOf([LAN], VXLAN), peers }, joinOf(RENTED_2))).not.toBeNull();
});

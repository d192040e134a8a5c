import { describe, expect, test } from 'vitest';
import { shownProblems } from '../../../../src/api/problems/explain.ts';
import type { PeerFault } from '../../../../src/api/problems/peer-fault.ts';
import { reachesNobody } from '../../../../src/api/status.ts';
import { networkConfigFromJson } from '../../../../src/config/network-config.ts';
import { isTrafficExposed } from '../../../../src/diagnose/peers/exposure.ts';
import { peerProblems } from '../../../../src/diagnose/peers/problems.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Link } from '../../../../src/lib/net/link.ts';
import { downPeer, healthy, peer } from '../../../support/samples/status.ts';
import { alive, never } from '../why/samples.ts';

test('a fault of this host is shown once, and also stands for the peers that were not examined', () => {
  const own: PeerFault = { kind: 'link-down', host: 'host-a', iface: 'eth0' };
  const peers = [
    { ...downPeer, fault: own },
    { ...downPeer, name: 'host-c', fault: { kind: 'unexamined', host: 'host-c', reason: null } as const },
  ];
  expect(shownProblems(peerProblems({ ...healthy, peers }))).toMatchObject([
    { text: expect.stringContaining('Interface eth0 of host-a is down.'), peers: ['host-b', 'host-c'] },
  ]);
});

describe('several hosts that are not responding', () => {
  const silent = ['host-b', 'host-c'].map((name) => ({
    ...downPeer,
    name,
    fault: { kind: 'host-down', host: name, address: null } as const,
  }));
  const shown = (peers: typeof healthy.peers) => shownProblems(peerProblems({ ...healthy, peers }));

  test('are one problem of this host if it reaches no other', () => {
    expect(shown(silent)).toMatchObject([
      {
        text: 'Host host-a reaches none of the 2 other hosts.',
        traits: { reachesNobody: true },
      },
    ]);
  });

  test('are not a problem of this host before they are examined, while it has a leader', () => {
    const fault = { kind: 'unexamined', host: 'host-b', reason: null } as const;
    expect(shown(silent.map((each) => ({ ...each, fault }))).some(reachesNobody)).toBe(false);
  });

  test('are blamed themselves while another host responds, as is the only other host', () => {
    for (const peers of [[...silent, { ...peer, name: 'host-d' }], silent.slice(0, 1)])
      expect(shown(peers)).toMatchObject([
        { text: expect.stringMatching(/^Host host-b .* is not responding/) },
      ]);
  });
});

test("a learner's missing agent is reported only while its host is reachable", () => {
  const peers = [peer, { ...downPeer, name: 'host-c' }].map((each) => ({ ...each, isLearnerMissing: true }));
  expect(peerProblems({ ...healthy, peers })).toMatchObject([
    { code: 'learner-missing', peers: ['host-b'] },
    { code: 'peer-down', peers: ['host-c'] },
  ]);
});

test('an L2 that drops jumbo frames is reported with the MTU that works', () => {
  const peers = [{ ...peer, direct: { ...alive, reason: 'long packets are lost' } }];
  expect(peerProblems({ ...healthy, peers })).toEqual([]);
  expect(peerProblems({ ...healthy, peers, linkMtu: 9000 })).toMatchObject([
    { code: 'mtu-mismatch', fix: expect.stringContaining('ip link set eth0 mtu 1500') },
  ]);
});

describe('unencrypted traffic', () => {
  function isExposed(
    address: string,
    { config = {}, kind = 'veth', direct = never as typeof never | typeof alive } = {},
  ): boolean {
    const parsed = networkConfigFromJson({ Network: '10.5.0.0/16', ...config });
    if (!parsed.ok) throw new Error(parsed.refusal.text);
    const other = { ...peer, direct, [address.includes(':') ? 'publicIpv6' : 'publicIp']: toIp(address) };
    return isTrafficExposed(parsed.config, { kind } as Link, healthy.node, [other]);
  }

  test.each(['203.0.113.2', '172.32.0.1', '100.128.0.1', '2001:db8::2'])('to %s is exposed', (address) => {
    expect(isExposed(address)).toBe(true);
  });

  test.each(['192.168.1.2', '172.31.0.1', '100.127.0.1', 'fd7a:115c:a1e0::2'])(
    'to %s is not exposed',
    (address) => {
      expect(isExposed(address)).toBe(false);
    },
  );

  test('is not exposed with encryption, inside a VPN, or between global IPv6 addresses on one LAN', () => {
    expect(isExposed('203.0.113.2', { config: { Encryption: 'sites' } })).toBe(false);
    expect(isExposed('25.1.2.3', { kind: 'tun' })).toBe(false);
    expect(isExposed('2001:db8::2', { direct: alive })).toBe(false);
  });
});

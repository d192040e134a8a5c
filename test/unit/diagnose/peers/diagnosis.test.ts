import { describe, expect, test } from 'vitest';
import type { Accept, Purpose } from '../../../../src/api/problems/closed-output.ts';
import type { RelayCandidate } from '../../../../src/api/problems/nat-fault.ts';
import { describePeerFault } from '../../../../src/api/problems/peer-fault.ts';
import type { HostView } from '../../../../src/api/why.ts';
import { diagnoseOutage, type Outage, type PeerEvidence } from '../../../../src/diagnose/peers/diagnosis.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { coming, dead, down, drops, never, unsure, view } from '../why/samples.ts';

const [A, B, OTHER] = [toIp('203.0.113.1'), toIp('203.0.113.2'), toIp('10.0.0.2')];
const clean: PeerEvidence = { agentResponds: true, here: { seenAt: A, view }, there: { seenAt: B, view } };
const sameL2: Outage = {
  here: { host: 'a', announced: A, local: A },
  there: { host: 'b', announced: B, local: B },
  paths: down,
  tunnel: { name: 'VXLAN', port: 8472, isEncrypted: false },
  family: 4,
  isOtherFamilyUp: false,
  evidence: clean,
};
const routed: Outage = { ...sameL2, paths: { ...down, direct: never } };
const encrypted: Outage = {
  ...routed,
  paths: {
    ...down,
    direct: never,
    vxlan: never,
    wireguard: { ...dead, publicKey: 'k', endpoint: null, allowedIps: [] },
  },
  tunnel: { name: 'WireGuard', port: 51_820, isEncrypted: true },
};
const gone: PeerEvidence = { ...clean, agentResponds: false, there: { seenAt: null, view: null } };
const goneAndClosedHere: PeerEvidence = { ...gone, here: { seenAt: null, view: { ...view, tunnel: drops } } };

function onPeer(found: Partial<HostView>, seenAt = B, outage = routed): Outage {
  return { ...outage, evidence: { ...clean, there: { seenAt, view: { ...view, ...found } } } };
}

test.each<[string, Outage, string, string]>([
  ['nothing wrong on either host', routed, 'tunnel-blocked', 'Open UDP port 8472'],
  ['the same with encryption', encrypted, 'tunnel-blocked', 'WireGuard packets (UDP port 51820)'],
  [
    'the same without a tunnel',
    { ...sameL2, tunnel: null, paths: { ...down, vxlan: never } },
    'direct-blocked',
    'source/destination check',
  ],
  ['an unclear rule', onPeer({ tunnel: unsure }), 'tunnel-blocked', 'This rule on b may be the cause'],
  [
    'an outgoing rule',
    onPeer({ tunnel: drops, tunnelDirection: 'out' }),
    'tunnel-rule',
    `accept outgoing UDP port 8472 to the cluster's other hosts, such as ${A}`,
  ],
  [
    'a rule against pings, and lost agent probes',
    onPeer({ in: { ...coming, ruling: drops } }),
    'tunnel-blocked',
    'Open',
  ],
  [
    'a rule against pings, and no agent probes',
    onPeer({ in: { ...coming, ruling: drops }, hasAgentProbes: false }),
    'probe-rule',
    'accept ICMP',
  ],
  [
    'no visible rule, and no agent probes',
    onPeer({ hasAgentProbes: false }),
    'no-ping-reply',
    'may or may not work',
  ],
  ['an unreachable agent', { ...routed, evidence: gone }, 'host-down', 'Check that b is up'],
  [
    'an unreachable agent whose IPv4 subnet is up',
    { ...routed, family: 6, isOtherFamilyUp: true, evidence: gone },
    'no-ping-reply',
    'IPv6 only',
  ],
  [
    'an unreachable agent, and a closed port that only the fallback needs',
    { ...sameL2, evidence: goneAndClosedHere },
    'host-down',
    'b is up',
  ],
  [
    'an unreachable agent, and a closed port that WireGuard may not need',
    { ...encrypted, evidence: goneAndClosedHere },
    'host-down',
    'b is up',
  ],
  [
    'an unreachable agent, and a closed port that the only path needs',
    { ...routed, evidence: goneAndClosedHere },
    'tunnel-rule',
    'Open UDP port 8472 on a',
  ],
  [
    'a peer seen on its other interface',
    onPeer({ seenOn: 'other-interface' }, OTHER),
    'wrong-address',
    '"--iface 10.0.0.2 --public-ip 10.0.0.2"',
  ],
  [
    'a peer seen at a translated address',
    onPeer({ seenOn: 'none' }, OTHER),
    'wrong-address',
    '"--iface 203.0.113.2 --public-ip 10.0.0.2"',
  ],
  ['an older peer seen elsewhere', onPeer({}, OTHER), 'wrong-address', 'if the host is behind NAT'],
  [
    'a peer seen at a second address of its interface',
    onPeer({ seenOn: 'uplink' }, OTHER),
    'tunnel-blocked',
    'Open',
  ],
  ['a peer seen in the other family', onPeer({ seenOn: 'none' }, toIp('fd00::2')), 'tunnel-blocked', 'Open'],
  [
    'a router and no tunnel',
    { ...routed, tunnel: null, paths: { ...down, direct: never, vxlan: never } },
    'no-path',
    '"Fallback": "vxlan"',
  ],
  [
    'no route on this host',
    { ...routed, evidence: gone, isUnrouted: true },
    'no-route',
    'a has no route to b',
  ],
  ['no evidence', { ...routed, evidence: null }, 'unexamined', 'tsflannel why b'],
  [
    'no leader to forward requests',
    { ...routed, evidence: { ...gone, agentResponds: null } },
    'unexamined',
    'tsflannel why b',
  ],
])('an outage with %s', (_, outage, kind, words) => {
  const fault = diagnoseOutage(outage);
  const { text, fix } = describePeerFault(fault);
  expect([fault.kind, `${text} ${fix}`]).toEqual([kind, expect.stringContaining(words)]);
});

const oneHome: Outage = { ...encrypted, here: { ...encrypted.here, local: OTHER, behindNat: true } };
const twoHomes: Outage = { ...oneHome, there: { ...encrypted.there, local: OTHER, behindNat: true } };
const unasked: PeerEvidence = { ...gone, agentResponds: null };

function withRelay(state: RelayCandidate['state'], evidence = clean): Outage {
  return { ...twoHomes, relays: [{ host: 'vps', state }], evidence };
}

test.each<[string, Outage, string, string]>([
  ['a closed security group', oneHome, 'public-port-closed', 'security group of b'],
  [
    'a public host that other homes reach',
    onPeer({ isReachedThroughNat: true }, B, oneHome),
    'outgoing-udp-blocked',
    'in front of a',
  ],
  [
    "a closed port in the public host's firewall",
    onPeer({ tunnel: drops }, B, oneHome),
    'tunnel-rule',
    'on b for packets from any address',
  ],
  [
    'a firewall behind NAT that drops only new packets',
    { ...oneHome, evidence: { ...clean, here: { seenAt: A, view: { ...view, tunnel: drops } } } },
    'public-port-closed',
    'Host a needs no open port',
  ],
  ['no agent probes', onPeer({ hasAgentProbes: false }, B, oneHome), 'no-ping-reply', 'accept ICMP'],
  ['a public host that is down', { ...oneHome, evidence: gone }, 'host-down', 'b is up'],
  [
    'a changed public address',
    onPeer({ seenOn: 'none' }, A, withRelay('up')),
    'no-relay',
    'through vps fails',
  ],
  ['a relay that refuses', withRelay('refuses'), 'no-relay', 'agent on vps with --relay'],
  ['a dead relay that was the leader', withRelay('down', unasked), 'no-relay', 'tsflannel why vps'],
  ['a working relay and no word from the peer', withRelay('up', unasked), 'unexamined', 'tsflannel why b'],
  ['a working relay and a peer that is down', withRelay('up', gone), 'host-down', 'b is up'],
])('an outage behind NAT with %s asks for no port forwarding', (_, outage, kind, words) => {
  const fault = diagnoseOutage(outage);
  const { text, fix } = describePeerFault(fault);
  expect([fault.kind, `${text} ${fix}`]).toEqual([kind, expect.stringContaining(words)]);
  expect(fix).not.toMatch(/forward UDP|port forwarding|both directions/);
});

test('two hosts behind NAT that are alone in a cluster are told how to connect', () => {
  expect(describePeerFault(diagnoseOutage(twoHomes)).fix).toMatch(
    /^Join such a host, or make UDP port 51820/,
  );
});

describe('a host that drops its own outgoing packets', () => {
  const dropOf = (purpose: Purpose, protocol: Accept['protocol'], port?: number) =>
    ({
      purpose,
      rule: 'iptables -t filter -P OUTPUT DROP',
      place: { tool: 'iptables', table: 'filter', chain: 'OUTPUT', index: null },
      ufw: null,
      isCertain: true,
      accept: { family: 4, to: null, protocol, ...(port && { port }) },
    }) as const;
  const path = { probes: [dropOf('probes', 'ping')], tunnel: [], passage: 'open' } as const;
  const outgoing = { kind: 'vxlan', path, agent: [] } as const;
  const ownRule = { kind: 'probe-rule', host: 'a', isOutgoing: true };

  test.each<[string, Outage, object]>([
    ['is the cause without an examination', { ...routed, outgoing, evidence: null }, ownRule],
    ['is the cause, and not the network', { ...routed, outgoing }, ownRule],
    ['does not hide a peer that is off', { ...routed, outgoing, evidence: gone }, { kind: 'host-down' }],
    [
      'does not blame an agent to which it cannot connect',
      { ...routed, outgoing: { ...outgoing, agent: [dropOf('agent', 'tcp', 6473)] }, evidence: gone },
      ownRule,
    ],
    [
      "does not hide the peer's rule against the tunnel in use",
      { ...onPeer({ tunnel: drops }), outgoing },
      { kind: 'tunnel-rule', host: 'b' },
    ],
    [
      'does not blame a tunnel that is not in use',
      { ...onPeer({ tunnel: drops }, B, sameL2), outgoing: { ...outgoing, kind: 'direct' } },
      ownRule,
    ],
  ])('%s', (_, outage, fault) => {
    expect(diagnoseOutage(outage)).toMatchObject(fault);
  });

  test("gets the command for the tunnel's packets", () => {
    const closed = { ...outgoing, path: { ...path, tunnel: [dropOf('tunnel', 'udp', 51_820)] } };
    const fault = diagnoseOutage({ ...encrypted, outgoing: closed, evidence: null });
    expect(describePeerFault(fault).fix).toContain('"iptables -w -A OUTPUT -p udp --dport 51820 -j ACCEPT"');
  });
});

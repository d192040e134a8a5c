import { expect, test } from 'vitest';
import { describePeerFault } from '../../../../src/api/problems/peer-fault.ts';
import type { HostView } from '../../../../src/api/why.ts';
import { diagnoseOutage, type Outage, type PeerEvidence } from '../../../../src/diagnose/peers/diagnosis.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { coming, dead, doubt, down, drops, never, view } from '../why/samples.ts';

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
  ['an unclear rule', onPeer({ tunnel: doubt }), 'tunnel-blocked', 'This rule on b may be the cause'],
  [
    'an outgoing IPv6 rule',
    onPeer({ tunnel: drops, tunnelDirection: 'out' }, B, { ...routed, family: 6 }),
    'tunnel-rule',
    'ip6tables -I OUTPUT -p udp --dport 8472',
  ],
  ['a rule against pings', onPeer({ in: { ...coming, ruling: drops } }), 'probe-rule', 'accept ICMP'],
  ['an unreachable agent', { ...routed, evidence: gone }, 'host-down', 'Check that b is up'],
  [
    'an unreachable agent whose IPv4 subnet is up',
    { ...routed, family: 6, isOtherFamilyUp: true, evidence: gone },
    'tunnel-blocked',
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
    'On a, accept',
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

/** The conclusion of `why` for each fault: the right cause, or "not known", and never a wrong one. */
import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import type { Evaluation } from '../../../../src/api/why.ts';
import {
  type HostView,
  type PacketTrace,
  type PathsToPeer,
  parseHostView,
  type WhyObservations,
} from '../../../../src/api/why.ts';
import { judge } from '../../../../src/diagnose/why/conclusion.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const pass: Evaluation = { verdict: 'pass', rule: null };
const drops: Evaluation = { verdict: 'drop', rule: 'iptables -t filter -A FORWARD -j DROP' };
const doubt: Evaluation = { verdict: 'unsure', rule: 'iptables -t filter -A FORWARD -m set -j DROP' };

const towards: PacketTrace = {
  iface: 'docker0',
  forwards: true,
  rpFilter: 'off',
  route: {
    dst: toCidr('10.5.2.0/24'),
    type: 'unicast',
    iface: 'eth0',
    gateway: toIp('10.0.0.12'),
    ours: true,
    mtu: 1500,
  },
  refused: null,
  neighbour: 'answers',
  neighbourMac: '02:00:00:00:00:02',
  behind: null,
  ruling: pass,
};
const coming: PacketTrace = {
  ...towards,
  iface: 'eth0',
  route: {
    dst: toCidr('10.5.1.0/24'),
    type: 'unicast',
    iface: 'docker0',
    gateway: null,
    ours: false,
    mtu: null,
  },
};
const view: HostView = {
  host: 'a',
  uplink: { name: 'eth0', up: true, mtu: 1500 },
  bridge: { name: 'docker0', up: true, mtu: 1500 },
  forwarding: true,
  rpFilter: 'loose',
  out: towards,
  in: coming,
  tunnel: null,
  presence: 'answers',
};
const refusedBy = (refused: string, more: Partial<PacketTrace> = {}): PacketTrace => ({
  ...towards,
  route: null,
  refused,
  neighbour: null,
  ...more,
});
const alive = { state: 'proven', rttMs: 0.2, loss: 0, mtu: 1500, reason: null } as const;
const dead = { state: 'dead', rttMs: null, loss: 1, mtu: null, reason: 'it stopped answering' } as const;
const never = {
  state: 'impossible',
  rttMs: null,
  loss: null,
  mtu: null,
  reason: 'b is behind a router',
} as const;
const direct: PathsToPeer = { path: 'direct', reason: null, mtu: 1500, direct: alive, vxlan: alive };
const down: PathsToPeer = { path: 'down', reason: null, mtu: null, direct: dead, vxlan: dead };

const there: HostView = { ...view, host: 'b' };
const good: WhyObservations = {
  ip: toIp('10.5.2.2'),
  from: null,
  host: 'a',
  owner: {
    kind: 'peer',
    id: 'b'.repeat(32),
    name: 'b',
    publicIp: toIp('10.0.0.12'),
    subnet: toCidr('10.5.2.0/24'),
    state: 'active',
    reserved: false,
  },
  path: direct,
  here: view,
  there: { kind: 'view', view: there },
  ping: { answered: true, rttMs: 0.31 },
};
const lost: WhyObservations = { ...good, ping: { answered: false, rttMs: null } };
const onOther = (more: Partial<HostView>): WhyObservations => ({
  ...lost,
  there: { kind: 'view', view: { ...there, ...more } },
});
const onThis = (more: Partial<HostView>): WhyObservations => ({ ...lost, here: { ...view, ...more } });
const foreign: PacketTrace = {
  ...towards,
  route: towards.route && { ...towards.route, iface: 'br-x', gateway: null, ours: false },
};

const faults: readonly (readonly [fault: string, code: string, facts: WhyObservations])[] = [
  ['another route to the peer’s subnet', 'foreign-route', onThis({ out: foreign })],
  [
    'our base still gets there, its containers do not',
    'foreign-route',
    { ...good, here: { ...view, out: foreign } },
  ],
  ['another route back', 'foreign-route', onOther({ out: foreign })],
  ['the container’s own address leads away there', 'foreign-route', onOther({ in: foreign })],
  [
    'the own container’s address leads away here',
    'foreign-route',
    { ...good, here: { ...view, in: foreign } },
  ],
  ['no route of ours here', 'no-route-here', onThis({ out: refusedBy('EHOSTUNREACH') })],
  ['no route of ours there', 'no-route-there', onOther({ out: refusedBy('ENETUNREACH') })],
  ['a drop here', 'firewall-here', onThis({ out: { ...towards, ruling: drops } })],
  ['a drop of the answers here', 'firewall-here', onThis({ in: { ...coming, ruling: drops } })],
  [
    'a drop here that our own ping does not meet',
    'firewall-here',
    { ...good, here: { ...view, out: { ...towards, ruling: drops } } },
  ],
  ['a drop there', 'firewall-there', onOther({ in: { ...coming, ruling: drops } })],
  ['a drop of the answers there', 'firewall-there', onOther({ out: { ...towards, ruling: drops } })],
  ['a drop of the tunnel there', 'firewall-there', { ...onOther({ tunnel: drops }), path: down }],
  [
    'no tunnel, and a router in between',
    'no-way',
    { ...onThis({ out: refusedBy('EHOSTUNREACH') }), path: { ...down, direct: never, vxlan: never } },
  ],
  ['the tunnel is dropped on the way', 'network-drops', { ...lost, path: { ...down, direct: never } }],
  ['both paths are dropped', 'network-drops', { ...lost, path: down }],
  [
    'both paths are dropped, and nobody is there',
    'network-drops',
    { ...onOther({ presence: 'absent' }), path: down },
  ],
  ['the source is refused here', 'reverse-path', onThis({ in: refusedBy('EXDEV', { iface: 'eth0' }) })],
  ['the source is refused there', 'reverse-path', onOther({ in: refusedBy('EXDEV', { iface: 'eth0' }) })],
  [
    'the source is refused, as a route lookup says it',
    'reverse-path',
    onThis({ out: refusedBy('EINVAL', { rpFilter: 'strict' }) }),
  ],
  ['no forwarding here', 'forwarding-here', onThis({ out: refusedBy('EHOSTUNREACH', { forwards: false }) })],
  [
    'no forwarding there',
    'forwarding-there',
    onOther({ in: refusedBy('EHOSTUNREACH', { iface: 'eth0', forwards: false }) }),
  ],
  [
    'the link here is down',
    'link-down-here',
    {
      ...onThis({ uplink: { name: 'eth0', up: false, mtu: 1500 }, out: refusedBy('EHOSTUNREACH') }),
      path: down,
      there: { kind: 'silent' },
    },
  ],
  ['no bridge here', 'no-bridge-here', onThis({ bridge: null })],
  ['no bridge there', 'no-bridge-there', onOther({ bridge: null, presence: 'unknown' })],
  ['nobody has the address', 'nobody-there', onOther({ presence: 'absent' })],
  [
    'nobody has the address on this host',
    'nobody-here',
    {
      ...good,
      owner: { kind: 'own', subnet: toCidr('10.5.1.0/24'), state: 'active' },
      here: { ...view, presence: 'absent' },
    },
  ],
  ['a container that is silent', 'container-silent', onOther({ presence: 'present' })],
  ['a host that is dead', 'peer-silent', { ...lost, path: down, there: { kind: 'silent' } }],
  ['a subnet that nobody holds', 'no-lease', { ...good, owner: { kind: 'none', reservedFor: null } }],
  [
    'an address of elsewhere',
    'outside',
    { ...good, owner: { kind: 'outside', networks: [toCidr('10.5.0.0/16')] } },
  ],
];

test.each(faults)('the why command concludes %s: %s', (_, code, facts) => {
  const conclusion = judge(facts);
  expect(conclusion).toMatchObject({ kind: 'cause', code });
  for (const sentence of [conclusion.text, conclusion.fix])
    expect(sentence).not.toMatch(/undefined|null|NaN/);
  expect(conclusion.fix).not.toBe('');
});

const arrives: readonly (readonly [situation: string, facts: WhyObservations])[] = [
  ['all is well', good],
  [
    'by the tunnel, for the L2 drops containers’ addresses',
    {
      ...good,
      path: { ...direct, path: 'vxlan', direct: dead, reason: 'the direct path stopped answering' },
    },
  ],
  ['the other agent is dead', { ...good, there: { kind: 'silent' } }],
  ['the other agent is older', { ...good, there: { kind: 'old' } }],
  ['the path is narrower than the link', { ...good, path: { ...direct, mtu: 1400 } }],
];

test.each(arrives)('the why command concludes that the connection works: %s', (_, facts) => {
  expect(judge(facts)).toMatchObject({ kind: 'works', code: 'works', fix: '' });
});

describe('the why command says when it cannot determine the cause', () => {
  test.each([
    ['no answer of the other agent, and probes pass', { ...lost, there: { kind: 'silent' } }],
    [
      'one path is dead and the other one carries probes',
      { ...lost, path: { ...direct, path: 'vxlan', direct: dead }, there: { kind: 'silent' } },
    ],
    ['neither host votes', { ...lost, there: { kind: 'apart' } }],
    ['the other agent is older', { ...lost, there: { kind: 'old' } }],
    ['nothing is in the way', lost],
    ['not known who has the address', onOther({ presence: 'unknown' })],
    [
      'a rule that is not understood here',
      { ...good, here: { ...view, out: { ...towards, ruling: doubt } } },
    ],
    ['a rule that is not understood there', onOther({ in: { ...coming, ruling: doubt } })],
    [
      'the firewall could not be read',
      onOther({ in: { ...coming, ruling: { verdict: 'unknown', rule: null } }, presence: 'unknown' }),
    ],
    [
      'a drop there that the ping from here does not meet',
      { ...onOther({ in: { ...coming, ruling: drops } }), ping: good.ping },
    ],
    ['the kernel refuses for another reason', onThis({ out: refusedBy('EINVAL') })],
    ['the kernel could not be read', { ...lost, here: null }],
  ] satisfies readonly (readonly [string, WhyObservations])[])('%s', (_, facts) => {
    expect(judge(facts)).toMatchObject({ kind: 'unknown', code: 'unknown' });
  });
});

test('docs/reference/why.md lists every cause, and no other', () => {
  const document = readFileSync(new URL('../../../../docs/reference/why.md', import.meta.url), 'utf8');
  const listed = [...document.matchAll(/^\| `([a-z-]+)` \|/gm)].map(([, code]) => code);
  expect(listed.toSorted()).toEqual([...new Set(faults.map(([, code]) => code))].sort());
});

describe("a remote host's diagnostic report", () => {
  test('decodes to what was sent, without unknown fields', () => {
    expect(parseHostView({ ...there, added: '\u001b[2J' })).toEqual(there);
  });

  test.each([
    ['no object', 7],
    ['a field less', { ...there, presence: undefined }],
    ['a rule without end', { ...there, tunnel: { verdict: 'drop', rule: 'x'.repeat(401) } }],
    ['what a terminal obeys', { ...there, host: '\u001b[2J' }],
    ['an address that is none', { ...there, out: { ...towards, behind: 'x' } }],
  ])('is rejected with %s', (_, value) => {
    expect(parseHostView(value)).toBeUndefined();
  });
});

/** The conclusion of `why` for each fault: the right cause, or "not known", and never a wrong one. */

import { describe, expect, test } from 'vitest';
import { egressCause } from '../../../../src/api/denials.ts';
import { CAUSE_CODES } from '../../../../src/api/problems/cause-codes.ts';
import { NETWORK_CAUSES } from '../../../../src/api/problems/network-conclusions.ts';
import type { PeerFault } from '../../../../src/api/problems/peer-fault.ts';
import { SENDER_CAUSES } from '../../../../src/api/problems/sender-conclusions.ts';
import { type HostView, hostView, type PacketTrace, type WhyObservations } from '../../../../src/api/why.ts';
import { conclude } from '../../../../src/diagnose/why/conclusion.ts';
import { concludePort } from '../../../../src/diagnose/why/forwarded-port.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { coming, dead, direct, down, drops, refusedBy, towards, unsure, view } from './samples.ts';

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
    "the host's base address reaches the peer, but its containers do not",
    'foreign-route',
    { ...good, here: { ...view, out: foreign } },
  ],
  [
    'a full conntrack table on the remote host',
    'conntrack-full',
    onOther({ conntrack: { entries: 99, limit: 100 } }),
  ],
  [
    'a full conntrack table that let the ping pass',
    'conntrack-full',
    { ...good, here: { ...view, conntrack: { entries: 100, limit: 100 } } },
  ],
  ['a foreign return route', 'foreign-route', onOther({ out: foreign })],
  [
    "the remote host routes the target container's address elsewhere",
    'foreign-route',
    onOther({ in: foreign }),
  ],
  [
    "this host routes the local container's address elsewhere",
    'foreign-route',
    { ...good, here: { ...view, in: foreign } },
  ],
  ['a missing tsflannel route on this host', 'no-route-here', onThis({ out: refusedBy('EHOSTUNREACH') })],
  [
    'a missing tsflannel route on the remote host',
    'no-route-there',
    onOther({ out: refusedBy('ENETUNREACH') }),
  ],
  ['a drop rule on this host', 'firewall-here', onThis({ out: { ...towards, ruling: drops } })],
  ['replies are dropped on this host', 'firewall-here', onThis({ in: { ...coming, ruling: drops } })],
  [
    "a local drop rule that the host's own ping bypasses",
    'firewall-here',
    { ...good, here: { ...view, out: { ...towards, ruling: drops } } },
  ],
  ['a drop rule on the remote host', 'firewall-there', onOther({ in: { ...coming, ruling: drops } })],
  [
    'replies are dropped on the remote host',
    'firewall-there',
    onOther({ out: { ...towards, ruling: drops } }),
  ],
  ['a refused connection', 'port-closed', { ...good, port: { number: 80, state: 'closed' } }],
  [
    'a closed address that replies to pings',
    'address-closed',
    { ...onOther({ isClosed: true }), ping: good.ping },
  ],
  [
    'a closed address without a container',
    'nobody-there',
    { ...onOther({ isClosed: true, presence: 'absent' }), port: { number: 80, state: 'closed' } },
  ],
  ['a port that does not respond', 'port-filtered', { ...good, port: { number: 80, state: 'filtered' } }],
  [
    'a connection that a rule rejects',
    'firewall-there',
    { ...onOther({ in: { ...coming, ruling: drops } }), port: { number: 80, state: 'closed' } },
  ],
  [
    'a port of a missing container',
    'nobody-there',
    { ...onOther({ presence: 'absent' }), port: { number: 80, state: 'filtered' } },
  ],
  [
    'this host rejects the source address',
    'reverse-path',
    onThis({ in: refusedBy('EXDEV', { iface: 'eth0' }) }),
  ],
  [
    'the remote host rejects the source address',
    'reverse-path',
    onOther({ in: refusedBy('EXDEV', { iface: 'eth0' }) }),
  ],
  [
    'a route lookup rejects the source address',
    'reverse-path',
    onThis({ out: refusedBy('EINVAL', { rpFilter: 'strict' }) }),
  ],
  [
    'forwarding is off on this host',
    'forwarding-here',
    onThis({ out: refusedBy('EHOSTUNREACH', { forwards: false }) }),
  ],
  [
    'forwarding is off on the remote host',
    'forwarding-there',
    onOther({ in: refusedBy('EHOSTUNREACH', { iface: 'eth0', forwards: false }) }),
  ],
  [
    "this host's link is down",
    'link-down-here',
    {
      ...onThis({ uplink: { name: 'eth0', up: false, mtu: 1500 }, out: refusedBy('EHOSTUNREACH') }),
      path: down,
      there: { kind: 'silent' },
    },
  ],
  ['no bridge on this host', 'no-bridge-here', onThis({ bridge: null })],
  ['no bridge on the remote host', 'no-bridge-there', onOther({ bridge: null, presence: 'unknown' })],
  ['no container has the address', 'nobody-there', onOther({ presence: 'absent' })],
  [
    'no local container has the address',
    'nobody-here',
    {
      ...good,
      owner: { kind: 'own', subnet: toCidr('10.5.1.0/24'), state: 'active' },
      here: { ...view, presence: 'absent' },
    },
  ],
  ['an unresponsive container', 'container-silent', onOther({ presence: 'present' })],
  ['an unassigned subnet', 'no-lease', { ...good, owner: { kind: 'none', reservedFor: null } }],
  [
    'an address outside the network',
    'outside',
    { ...good, owner: { kind: 'outside', networks: [toCidr('10.5.0.0/16')] } },
  ],
];

test.each(faults)('the why command diagnoses "%s" as %s', (_, code, facts) => {
  const conclusion = conclude(facts);
  expect(conclusion).toMatchObject({ kind: 'cause', code });
  for (const sentence of [conclusion.text, conclusion.fix])
    expect(sentence).not.toMatch(/undefined|null|NaN/);
  expect(conclusion.fix).not.toBe('');
});

const outages: readonly (readonly [code: string, fault: PeerFault])[] = [
  ['no-relay', { kind: 'no-relay', host: 'a', peer: 'b', port: 51_820, suspect: null, candidates: [] }],
  ['no-way', { kind: 'no-key', host: 'b' }],
  ['network-drops', { kind: 'direct-blocked', host: 'a', peer: 'b', only: null }],
  ['peer-silent', { kind: 'host-down', host: 'b', address: null }],
  [
    'wrong-address',
    {
      kind: 'wrong-address',
      host: 'b',
      other: 'a',
      announced: good.ip,
      local: good.ip,
      seenAt: good.ip,
      isLocal: true,
    },
  ],
];

test.each(outages)(
  'a peer that is cut off is reported as %s, before any fault of a bridge or container',
  (code, fault) => {
    const facts = { ...onOther({ presence: 'absent' }), here: { ...view, bridge: null }, path: down };
    expect(conclude(facts, fault)).toMatchObject({ kind: 'cause', code });
  },
);

test('a rule that drops only the probes does not hide a missing container', () => {
  const facts = { ...onOther({ presence: 'absent' }), path: down };
  expect(conclude(facts, { kind: 'probe-rule', host: 'b', rule: 'x' }).code).toBe('nobody-there');
});

const arrives: readonly (readonly [situation: string, facts: WhyObservations])[] = [
  ['with no faults', good],
  [
    'the port is open, and pings are ignored',
    { ...onOther({ presence: 'present' }), port: { number: 80, state: 'open' } },
  ],
  ['a stateful firewall passes the tunnel only as replies', { ...good, here: { ...view, tunnel: drops } }],
  [
    'through the tunnel, because the L2 drops container addresses',
    {
      ...good,
      path: { ...direct, path: 'vxlan', direct: dead, reason: 'the direct path stopped answering' },
    },
  ],
  ['the other agent is dead', { ...good, there: { kind: 'silent' } }],
  ['the other agent is older', { ...good, there: { kind: 'old' } }],
  ['the path MTU is below the link MTU', { ...good, path: { ...direct, mtu: 1400 } }],
];

test.each(arrives)('the why command concludes that the connection works: %s', (_, facts) => {
  expect(conclude(facts)).toMatchObject({ kind: 'works', code: 'works', fix: '' });
});

describe('the why command says when it cannot determine the cause', () => {
  test.each([
    ['the other agent does not respond, but probes pass', { ...lost, there: { kind: 'silent' } }],
    [
      'one path is dead and the other one carries probes',
      { ...lost, path: { ...direct, path: 'vxlan', direct: dead }, there: { kind: 'silent' } },
    ],
    ['neither host votes', { ...lost, there: { kind: 'apart' } }],
    ['the other agent is older', { ...lost, there: { kind: 'old' } }],
    ['no obstacle is found', lost],
    ['the owner of the address is unknown', onOther({ presence: 'unknown' })],
    [
      'an unsupported firewall rule on this host',
      { ...good, here: { ...view, out: { ...towards, ruling: unsure } } },
    ],
    ['an unsupported firewall rule on the remote host', onOther({ in: { ...coming, ruling: unsure } })],
    [
      'the firewall could not be read',
      onOther({ in: { ...coming, ruling: { verdict: 'unknown', rule: null } }, presence: 'unknown' }),
    ],
    [
      "a remote drop rule that this host's ping bypasses",
      { ...onOther({ in: { ...coming, ruling: drops } }), ping: good.ping },
    ],
    ['the kernel refuses for another reason', onThis({ out: refusedBy('EINVAL') })],
    ['the kernel could not be read', { ...lost, here: null }],
  ] satisfies readonly (readonly [string, WhyObservations])[])('%s', (_, facts) => {
    expect(conclude(facts)).toMatchObject({ kind: 'unknown', code: 'unknown' });
  });
});

test('the catalogue lists every cause, and no other', () => {
  const ofNetworks = [
    NETWORK_CAUSES.isolated('10.6.0.2', 'shop', '10.5.2.2', null),
    NETWORK_CAUSES.internal('10.6.0.2', 'shop', '10.5.2.2'),
    NETWORK_CAUSES.unavailable('a', 'shop'),
    NETWORK_CAUSES.noPermittedClient('web', 'shop/db'),
    egressCause({ name: 'web' }, { project: null, to: toIp('192.168.1.5'), port: 25 }),
    NETWORK_CAUSES.unconfirmed('web', '10.6.1.2', '10.6.2.2', 'b'),
    NETWORK_CAUSES.noReplica('backend'),
    SENDER_CAUSES.outsideSlice('db', 'a', 'shop', {
      address: '10.6.9.2',
      slice: '10.6.1.0/24',
      instead: null,
    }),
    concludePort(Object({ entry: 'a', status: { port: '443/tcp', state: 'unserved', targets: [] } })),
    NETWORK_CAUSES.outdated('db', '10.6.2.2', 'admin', 'b'),
    NETWORK_CAUSES.unresolved('api', 'db', '10.6.2.2'),
    ...['stopped', 'restarting', 'removed', 'paused', 'unhealthy', 'detached', 'mac-shared'].map((state) => ({
      code: `container-${state}`,
    })),
  ].map(({ code }) => code);
  expect(Object.keys(CAUSE_CODES).toSorted()).toEqual(
    [...new Set([...faults.map(([, code]) => code), ...outages.map(([code]) => code), ...ofNetworks])].sort(),
  );
});

describe("a remote host's diagnostic report", () => {
  test('decodes to what was sent, without unknown fields', () => {
    expect(hostView({ ...there, added: '\u001b[2J' })).toEqual(there);
  });

  test.each([
    ['a value that is not an object', 7],
    ['a missing field', { ...there, presence: undefined }],
    ['an oversized rule', { ...there, tunnel: { verdict: 'drop', rule: 'x'.repeat(401) } }],
    ['terminal control characters', { ...there, host: '\u001b[2J' }],
    ['an invalid address', { ...there, out: { ...towards, behind: 'x' } }],
  ])('is rejected with %s', (_, value) => {
    expect(() => hostView(value)).toThrow();
  });
});

test('firewall rules that cannot be read are never taken to accept', () => {
  const here: HostView = { ...view, out: { ...towards, ruling: { verdict: 'unknown', rule: null } } };
  expect(conclude({ ...good, here })).toMatchObject({
    kind: 'unknown',
    text: expect.stringContaining('rules of a cannot be read'),
  });
});

test('a nearly full conntrack table is mentioned while connections still work', () => {
  const here = { ...view, conntrack: { entries: 85, limit: 100 } };
  expect(conclude({ ...good, here })).toMatchObject({
    kind: 'works',
    text: expect.stringContaining('table of a is nearly full'),
  });
});

/** The evidence that an agent collects about a peer to which no path works. */

import { describe, expect, onTestFinished, test, vi } from 'vitest';
import type { DeadSubnet } from '../../../../../src/agent/operations/operation.ts';
import { Outages } from '../../../../../src/agent/operations/reports/outages.ts';
import type { PeerFault } from '../../../../../src/api/problems/peer-fault.ts';
import type { Lease } from '../../../../../src/cluster/state/leases/lease.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { becomes } from '../../../../support/eventually.ts';
import type { Expected } from '../../../../support/expected.ts';
import { replicaOf } from '../../../../support/in-process/agents.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { node } from '../../../../support/samples/cluster-state.ts';
import {
  DEAD,
  DOWN,
  ENCRYPTED,
  errorResponse,
  leaseOf,
  plantPath,
  plantResponse,
  plantSnapshot,
  useSpiedCluster,
  withAttributes,
} from '../spied-cluster.ts';
import { dropOn } from './helpers.ts';

const signal = new AbortController().signal;
const PUBLIC_IP = toIp('203.0.113.7');
const IMPOSSIBLE = { ...DEAD, state: 'impossible' } as const;

/** a is the voter. */
let a: TestHost;
let b: TestHost;
let c: TestHost;

useSpiedCluster(['a', 'b', 'c'], (hosts) => {
  ({ a, b, c } = hosts);
});

function deadSubnet(peer: TestHost, lease: Lease = leaseOf(peer)): DeadSubnet {
  return {
    lease,
    subnet: peer.subnet,
    paths: { path: 'down', reason: null, mtu: null, direct: DEAD, vxlan: DEAD },
  };
}

/** Examines with no earlier evidence. */
function finds(host: TestHost, dead: DeadSubnet, expected: Expected<PeerFault>): Promise<PeerFault> {
  const diagnose = async (): Promise<PeerFault> => {
    const outages = new Outages(host.agent);
    await outages.examine(dead, signal);
    return outages.diagnose(dead);
  };
  return becomes('the fault', diagnose, expected);
}

describe('the examination', () => {
  test('finds a rule against the tunnel on either host, also between two learners', async () => {
    await finds(b, deadSubnet(c), { kind: 'no-ping-reply', host: 'b', peer: 'c', only: null });
    dropOn(c, `-s ${b.address}/32 -d ${c.address}/32 -p udp -m udp --dport 8472`);
    await finds(b, deadSubnet(c), { kind: 'tunnel-rule', host: 'c' });
    await finds(c, deadSubnet(b), { kind: 'tunnel-rule', host: 'c' });
    await finds(a, deadSubnet(c), { kind: 'no-ping-reply' });
    const dead = deadSubnet(c);
    await finds(
      b,
      { ...dead, paths: { ...dead.paths, vxlan: IMPOSSIBLE } },
      { kind: 'no-ping-reply', tunnel: null },
    );
  });

  test('blames the network only if both agents probe the path', async () => {
    for (const host of [a, b])
      vi.spyOn(host.agent.network.dataPlane.paths, 'agentProbes', 'get').mockReturnValue({
        isListening: true,
        worksOn: () => true,
      });
    await finds(a, deadSubnet(b), { kind: 'tunnel-blocked', nat: [] });
    await finds(a, deadSubnet(c), { kind: 'no-ping-reply' });
    const behindRouter = withAttributes(leaseOf(b), { publicIp: PUBLIC_IP, interfaceIp: b.address });
    await finds(a, deadSubnet(b, behindRouter), {
      kind: 'tunnel-blocked',
      nat: [{ host: 'b', local: b.address, announced: PUBLIC_IP }],
    });
  });

  test('compares the announced addresses with those at which the agents are seen', async () => {
    const misplaced = (host: TestHost): Lease =>
      withAttributes(leaseOf(host), { publicIp: PUBLIC_IP, interfaceIp: PUBLIC_IP });
    for (const host of [b, c]) {
      const lookup = host.system.openForwardingLookup();
      const { links, addresses } = host.system.kernel;
      const moved = addresses.map((each) =>
        each.ip === host.address ? { ...each, iface: 'docker0' } : each,
      );
      vi.spyOn(host.system, 'openForwardingLookup').mockReturnValue({
        ...lookup,
        links: async () => ({ links, addresses: moved }),
      });
    }
    const fault = {
      kind: 'wrong-address',
      host: 'c',
      announced: PUBLIC_IP,
      seenAt: c.address,
      isLocal: true,
    } as const;
    for (const host of [a, b]) await finds(host, deadSubnet(c, misplaced(c)), fault);
    plantSnapshot(c, { own: misplaced(c) });
    await finds(c, deadSubnet(a), fault);
  });

  test('takes a working address family as proof that the host is up', async () => {
    const ipv6Subnet = toCidr('fd05:0:0:2::/64');
    const dead = deadSubnet(b, { ...leaseOf(b), ipv6Subnet });
    plantPath(a, ipv6Subnet, { state: 'direct' });
    await finds(a, dead, { kind: 'no-ping-reply', only: 4 });
    plantPath(a, ipv6Subnet, DOWN);
    await finds(a, dead, { kind: 'no-ping-reply', only: null });
  });

  test('concludes nothing if the peer is busy, the leader does not respond, or this host has no subnet', async () => {
    plantResponse(a, 'host-view', errorResponse('asked-too-often'));
    dropOn(a, '-p udp');
    await finds(a, deadSubnet(b), { kind: 'unexamined' });
    plantResponse(b, 'whereabouts', undefined);
    await finds(b, deadSubnet(c), { kind: 'unexamined' });
    plantSnapshot(c, { own: null });
    await finds(c, deadSubnet(a), { kind: 'unexamined' });
  });

  test('tells a peer that does not respond from one that is too old for the address lookup', async () => {
    plantResponse(a, 'whereabouts', undefined);
    await finds(a, deadSubnet(b), { kind: 'host-down', host: 'b', address: b.address });
    plantResponse(a, 'whereabouts', errorResponse('not-understood'));
    await finds(a, deadSubnet(b), { kind: 'no-ping-reply' });
    await finds(a, deadSubnet(b, { ...leaseOf(b), nodeId: node(9) }), { kind: 'host-down' });
  });

  test('learns from the leader that another learner is down', async () => {
    await c.stop();
    onTestFinished(async () => void (await c.start()));
    for (const host of [a, b]) await finds(host, deadSubnet(c), { kind: 'host-down', host: 'c' });
  });
});

describe('two hosts behind NAT', () => {
  const behindNat = (host: TestHost): Lease => withAttributes(leaseOf(host), { behindNat: true });

  test.each([
    ['a working path', {}, 'direct', [{ host: 'a', state: 'up' }]],
    ['a failed path', {}, 'down', [{ host: 'a', state: 'down' }]],
    ['--no-relay', { noRelay: true }, 'direct', [{ host: 'a', state: 'refuses' }]],
    ['NAT', { behindNat: true }, 'direct', [{ host: 'a', state: 'up' }]],
  ] as const)('may be relayed by a voter with %s', async (_, attributes, state, candidates) => {
    const peers = [withAttributes(leaseOf(a), attributes), behindNat(c)];
    plantSnapshot(b, { config: ENCRYPTED, own: behindNat(b), peers });
    plantPath(b, a.subnet, { state });
    await finds(b, deadSubnet(c, behindNat(c)), { kind: 'no-relay', candidates });
  });

  test('are not relayed by an absent host, by a learner behind NAT, or by one of the two', async () => {
    const peers = [{ ...leaseOf(c), state: 'absent' } as const, behindNat(c), behindNat(a)];
    plantSnapshot(b, { config: ENCRYPTED, own: behindNat(b), peers });
    await finds(b, deadSubnet(a, behindNat(a)), { kind: 'no-relay', candidates: [] });
  });
});

describe('evidence', () => {
  async function examined() {
    await finds(a, deadSubnet(b), { kind: 'no-ping-reply' });
    const [outages, dead] = [new Outages(a.agent), deadSubnet(b)];
    plantPath(a, b.subnet, DOWN);
    const ask = vi.spyOn(replicaOf(a), 'ask');
    const startMs = performance.now();
    await Promise.all([outages.examine(dead, signal), outages.examine(dead, signal)]);
    const endMs = performance.now();
    const examinations = (): number =>
      ask.mock.calls.filter(([, { method }]) => method === 'host-view').length;
    return { outages, dead, startMs, endMs, examinations };
  }

  function at<T>(nowMs: number, read: () => T): T {
    const now = vi.spyOn(performance, 'now').mockReturnValue(nowMs);
    const value = read();
    now.mockRestore();
    return value;
  }

  test('is shared by concurrent commands, and reused for two seconds', async () => {
    const { outages, dead, startMs, endMs, examinations } = await examined();
    await at(startMs + 1_999, () => outages.examine(dead, signal));
    expect(examinations()).toBe(1);
    await at(endMs + 2_001, () => outages.examine(dead, signal));
    expect(examinations()).toBe(2);
  });

  test('stands in for ten seconds, also after another peer has been examined', async () => {
    const { outages, dead, startMs, endMs } = await examined();
    await outages.examine(deadSubnet(c), signal);
    expect(at(startMs + 9_999, () => outages.diagnose(dead)).kind).toBe('no-ping-reply');
    expect(at(endMs + 10_001, () => outages.diagnose(dead)).kind).toBe('unexamined');
  });

  test('does not apply to a later outage', async () => {
    const { outages, dead } = await examined();
    plantPath(a, b.subnet, { since: new Date() });
    expect(outages.diagnose(dead).kind).toBe('unexamined');
  });

  test('is still collected after the command has stopped waiting', async () => {
    const [outages, dead] = [new Outages(a.agent), deadSubnet(b)];
    await outages.examine(dead, AbortSignal.abort());
    expect(outages.diagnose(dead).kind).toBe('unexamined');
    await becomes('the fault', () => outages.diagnose(dead).kind, 'no-ping-reply');
  });
});

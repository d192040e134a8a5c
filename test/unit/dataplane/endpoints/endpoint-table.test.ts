/** The endpoint table of one host with scripted peers. test/sim/endpoints.test.ts runs whole clusters. */
import { describe, expect, test } from 'vitest';
import { Random } from '../../../../raft/sim/random.ts';
import type { Lease } from '../../../../src/cluster/state/leases/lease.ts';
import { EndpointTable, type Outgoing } from '../../../../src/dataplane/endpoints/endpoint-table.ts';
import type { Move } from '../../../../src/dataplane/endpoints/peer-search.ts';
import type { Observation } from '../../../../src/dataplane/endpoints/tunnel-health.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { UdpEndpoint } from '../../../../src/linux/desired-state.ts';
import { nodeIdOf } from '../../../support/samples/leases.ts';
import { ENCRYPTED, PORT, siteLease } from '../../../support/samples/sites.ts';

const at = (ip: string, port = PORT): UdpEndpoint => ({ ip: toIp(ip), port });
const open = (number: number): Lease => siteLease({ number, publicIp: `203.0.113.${number}` });
const home = (number: number): Lease =>
  siteLease({ number, publicIp: `203.0.113.${number}`, localIp: `192.168.1.${number}` });
/** The endpoint of host `target` at host `relay`. */
const through = (relay: number, target: number): UdpEndpoint =>
  at(`10.5.${relay}.0`, 16_384 + 5 * 256 + target);

class Host {
  readonly table: EndpointTable;
  readonly kernel = new Map<string, Observation>();
  readonly probes: Outgoing[] = [];
  readonly moves: Move[] = [];
  /** The round trip of a probe and where the peer sees it come from; null if it is lost. */
  respond: (probe: Outgoing) => { readonly rttMs: number; readonly seen?: UdpEndpoint } | null = () => null;
  wakeAtMs = 0;
  nowMs = 0;
  readonly #own: Lease;

  constructor(own: Lease, peers: readonly Lease[], random = (): number => 0) {
    let id = 0;
    this.#own = own;
    this.table = new EndpointTable(random, () => id++);
    this.setPeers(peers);
    for (const { publicKey, endpoint } of this.table.peers)
      this.kernel.set(publicKey, { endpoint, receivedBytes: 0, state: 'up', rttMs: 10, isBusy: true });
  }

  setPeers(peers: readonly Lease[]): void {
    const config = { ...ENCRYPTED, Encryption: 'sites' } as const;
    this.table.setSnapshot({ index: 1, config, own: this.#own, peers, memberIps: [] }, new Map(), this.nowMs);
  }

  set(number: number | string, change: Partial<Observation>): void {
    const key = typeof number === 'string' ? number : `host-${number}`;
    const before = this.kernel.get(key);
    if (before !== undefined) this.kernel.set(key, { ...before, ...change });
  }

  run(seconds: number, stepMs = 250): void {
    for (const endMs = this.nowMs + seconds * 1_000; this.nowMs < endMs; this.nowMs += stepMs) {
      const { probes, moves, wakeAtMs } = this.table.step(this.kernel, this.nowMs);
      this.wakeAtMs = wakeAtMs;
      this.probes.push(...probes);
      this.moves.push(...moves);
      for (const { publicKey, to } of moves) this.set(publicKey, { endpoint: to });
      for (const probe of probes) {
        const reply = this.respond(probe);
        const message = { type: 'reply', id: probe.message.id, endpoint: reply?.seen ?? null } as const;
        if (reply !== null) this.table.receive(probe.publicKey, probe.to, message, this.nowMs + reply.rttMs);
      }
    }
  }
}

describe('in a cluster without NAT', () => {
  test('a learned endpoint is kept while it works, with no probe and no timer', () => {
    const host = new Host(open(1), [open(2)]);
    host.set(2, { endpoint: at('198.51.100.7', 40_000) });
    host.run(60);
    expect([host.moves, host.probes, host.wakeAtMs]).toEqual([[], [], Number.POSITIVE_INFINITY]);
  });

  test('a dead endpoint is replaced by the announced one, once', () => {
    const host = new Host(open(1), [open(2)]);
    host.set(2, { endpoint: at('192.0.2.1', 9), state: 'dead' });
    host.run(60);
    expect([host.moves.map(({ to }) => to), host.wakeAtMs]).toEqual([
      [at('203.0.113.2')],
      Number.POSITIVE_INFINITY,
    ]);
  });

  test('an endpoint that packets arrive from is kept although a filter drops all path probes', () => {
    const host = new Host(open(1), [open(2)]);
    for (let second = 0; second < 60; second++) {
      host.set(2, { endpoint: at('198.51.100.7'), state: 'dead', receivedBytes: Math.ceil(second / 10) });
      host.run(1);
    }
    expect(host.moves).toEqual([]);
  });

  test('a newly announced address replaces the old one although that works, with a handover if the move is undone', () => {
    const host = new Host(open(1), [open(2)]);
    host.setPeers([siteLease({ number: 2, publicIp: '10.99.0.2' })]);
    host.run(0.5);
    host.set(2, { endpoint: at('203.0.113.2') });
    host.run(20);
    expect(host.moves).toMatchObject(
      [false, true].map((isContested) => ({ to: at('10.99.0.2'), isContested })),
    );
  });
});

describe('a local address', () => {
  const provedAfterReplySeenFrom = (ip: string): unknown => {
    const host = new Host(home(1), [home(2)]);
    host.respond = () => ({ rttMs: 1, seen: at(ip) });
    host.run(2);
    return host.table.peers[0]?.provedAddress;
  };

  test('is proved by a reply, but not if a machine in between has passed the probe on', () => {
    expect(['192.168.1.1', '203.0.113.1'].map(provedAfterReplySeenFrom)).toEqual(['192.168.1.2', null]);
  });

  test('loses its proof once the peer is reached another way', () => {
    const host = new Host(home(1), [home(2)]);
    host.respond = () => ({ rttMs: 1, seen: at('192.168.1.1') });
    host.run(120);
    expect(host.table.peers).toMatchObject([{ kind: 'local', provedAddress: '192.168.1.2' }]);
    host.respond = () => null;
    host.set(2, { endpoint: at('203.0.113.2') });
    host.run(1);
    expect(host.table.peers).toMatchObject([{ kind: 'public', provedAddress: null }]);
  });

  test('is probed rarely if it may be in another home, and never if it is in another range', () => {
    const host = new Host(home(1), [
      home(2),
      siteLease({ number: 3, publicIp: '203.0.113.3', localIp: '10.0.0.3' }),
    ]);
    host.run(3_600, 1_000);
    expect(new Set(host.probes.map(({ to }) => to.ip))).toEqual(new Set(['192.168.1.2']));
    expect(host.probes.length).toBeLessThan(25);
  });
});

describe('a relay', () => {
  function relayedBy(relay: number, others: readonly Lease[]): Host {
    const host = new Host(home(1), [home(2), ...others]);
    host.set(2, { endpoint: through(relay, 2) });
    return host;
  }

  test.each([
    ['is replaced by a much faster one', () => 20, [through(4, 2)]],
    ['is not replaced by a slightly faster one', () => 90, []],
    ['is not replaced by one that is faster only at times', (count: number) => (count % 3 ? 20 : 120), []],
  ])('%s', (_, rttOfOther, expected) => {
    const host = relayedBy(3, [open(3), open(4)]);
    let count = 0;
    host.respond = ({ to, isRelayed }) =>
      isRelayed ? { rttMs: to.ip === '10.5.3.0' ? 100 : rttOfOther(count++) } : null;
    host.run(300);
    expect(host.moves.map(({ to }) => to)).toEqual(expected);
  });

  test('is not used if it refuses to relay or is relayed itself, and its probes then get no reply', () => {
    const host = relayedBy(3, [
      open(3),
      siteLease({ number: 4, publicIp: '203.0.113.4', noRelay: true }),
      open(5),
    ]);
    host.set(5, { endpoint: through(3, 5) });
    host.set(2, { state: 'dead' });
    host.run(120);
    const tried = [...host.probes, ...host.moves]
      .map(({ to }) => to.ip)
      .filter((ip) => ip.startsWith('10.5.'));
    expect(new Set(tried)).toEqual(new Set(['10.5.3.0']));
    const probe = { type: 'probe', id: 1, endpoint: null } as const;
    const replies = [3, 5].map((relay) => host.table.receive('host-2', through(relay, 2), probe, host.nowMs));
    expect(replies).toMatchObject([{ to: through(3, 2) }, null]);
  });

  test('carries each port that the router shows to public hosts, and the probes still back off', () => {
    const random = new Random(1);
    const host = new Host(home(1), [home(2), open(3), open(4)], () => random.next());
    host.set(2, { endpoint: through(3, 2) });
    // Linux keeps the port for the first destination, and takes another where a neighbour already uses that one.
    const ports = new Map([
      ['203.0.113.3', PORT],
      ['203.0.113.4', 1_231],
    ]);
    host.respond = ({ to, isRelayed }) =>
      isRelayed || ports.has(to.ip) ? { rttMs: 20, seen: at('203.0.113.1', ports.get(to.ip)) } : null;
    host.run(60);
    host.probes.length = 0;
    host.run(300);
    const relayed = host.probes.filter(({ to }) => to.ip === '10.5.3.0');
    expect(new Set(relayed.map(({ message }) => message.endpoint?.port))).toEqual(new Set([PORT, 1_231]));
    expect(relayed).toHaveLength(30);
  });

  test('is tried blindly by only one of two hosts that could relay for each other', () => {
    const triesRelay = (own: number, other: number): boolean => {
      const host = new Host(open(own), [open(other), home(9)]);
      host.set(9, { state: 'dead' });
      host.run(120);
      return host.moves.some(({ to }) => to.ip === `10.5.${other}.0`);
    };
    expect([triesRelay(1, 2), triesRelay(2, 1)]).toEqual([false, true]);
  });
});

test('with 400 of 500 peers dead, the probe rate stays bounded, and a busy peer gets a relay at once', () => {
  const peers = Array.from({ length: 500 }, (_, place) => {
    const tail = `${place >> 8}.${place & 0xff}`;
    const lease = siteLease({
      number: 2,
      publicIp: `198.18.${tail}`,
      publicKey: `host-${place}`,
      ...(place >= 100 && { localIp: `192.168.${tail}` }),
    });
    return {
      ...lease,
      nodeId: nodeIdOf(place + 2),
      subnet: toCidr(`10.${6 + (place >> 8)}.${place & 0xff}.0/24`),
    };
  });
  const host = new Host(home(1), peers);
  for (let place = 100; place < 500; place++) host.set(place, { state: 'dead', isBusy: false });
  host.run(30, 1_000);
  expect(host.probes.length).toBeLessThan(110 + 30 * 20);
  host.respond = ({ publicKey, isRelayed }) => (publicKey === 'host-499' && isRelayed ? { rttMs: 20 } : null);
  host.set(499, { isBusy: true });
  host.run(2, 500);
  expect(host.table.peers.at(-1)?.kind).toBe('relay');
});

test.each([
  ['busy', true, 60],
  ['idle', false, 2],
])('the probes to a dead %s peer back off', (_, isBusy, inTenMinutes) => {
  const host = new Host(home(1), [open(2)]);
  host.set(2, { state: 'dead', isBusy });
  host.run(600, 1_000);
  const before = host.probes.length;
  host.run(600, 1_000);
  expect(host.probes.length - before).toBe(inTenMinutes);
});

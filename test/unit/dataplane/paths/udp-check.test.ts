/** Paths that pass only pings, in a path table under simulated time. */
import { expect, test } from 'vitest';
import { Random } from '../../../../raft/sim/random.ts';
import type { InheritedPath } from '../../../../src/dataplane/paths/path-setup.ts';
import { PathTable, type Probe } from '../../../../src/dataplane/paths/path-table.ts';
import type { UdpOutcome } from '../../../../src/dataplane/paths/udp-check.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { SEED } from '../../../support/seed.ts';

const PATHS = (['direct', 'vxlan'] as const).map(
  (kind) => ({ kind, possible: true, via: toIp('10.99.1.12'), mtu: 1450 }) as const,
);

/** The fate of each probe. `agent` is a reply of the peer's agent to a probe whose ping is dropped. */
type Network = (probe: Probe) => UdpOutcome | 'agent';
const OPEN: Network = () => 'answered';
const FILTERED: Network = ({ role, kind }) => (role && kind === 'direct' ? 'lost' : 'answered');
const NO_AGENT: Network = ({ role }) => (role ? 'lost' : 'answered');

class Host {
  readonly table: PathTable;
  /** The paths that traffic has taken during the last `run`. */
  readonly used = new Set<string | null>();
  /** Whether a direct path has ever been ruled out. */
  hasRuledOut = false;
  readonly #random = new Random(SEED);
  #nowMs = 0;

  constructor(peers: number, inherited?: InheritedPath) {
    const subnets = Array.from({ length: peers }, (_, n) => toCidr(`10.${5 + (n >> 8)}.${n & 255}.0/24`));
    this.table = new PathTable(() => this.#random.next(), 0);
    this.table.setTargets(
      subnets.map((subnet) => ({ subnet, paths: PATHS })),
      new Map(inherited && subnets.map((subnet) => [subnet, inherited])),
      0,
    );
  }

  get kinds(): readonly (string | null)[] {
    return [...new Set([...this.table.peers.values()].map(({ selection }) => selection.kind))];
  }

  get isSilent(): boolean {
    return [...this.table.peers.values()].some(({ paths }) => paths[0]?.udp.silentAtMs !== null);
  }

  /** Returns the probes a second. `loss` is the share of lost packets in each direction. */
  run(seconds: number, network: Network, loss = 0): number {
    let sent = 0;
    this.used.clear();
    for (const endMs = this.#nowMs + 1_000 * seconds; this.#nowMs < endMs;) {
      const { probes, wakeAtMs } = this.table.step(this.#nowMs);
      const arriving = probes.filter(() => !this.#random.chance(loss) && !this.#random.chance(loss));
      this.#nowMs = probes.length > 0 ? this.#nowMs + 1 : wakeAtMs;
      for (const probe of arriving) {
        const outcome = network(probe);
        if (outcome === 'answered') this.table.answered(probe.id, this.#nowMs);
        if (outcome === 'agent') this.table.answered(probe.id, this.#nowMs, 'agent');
        if (outcome === 'void') this.table.voided(probe.id, this.#nowMs);
      }
      for (const { selection, paths } of this.table.takeReviewed().values()) {
        this.used.add(selection.kind);
        this.hasRuledOut ||= paths.some(({ udp }) => udp.isRuledOut);
      }
      sent += probes.length;
    }
    return sent / seconds;
  }
}

test.each([
  { peers: 1, before: 0, loss: 0, seconds: 15 },
  { peers: 1, before: 30, loss: 0, seconds: 15 },
  { peers: 12, before: 0, loss: 0, seconds: 15 },
  { peers: 12, before: 30, loss: 0, seconds: 15 },
  { peers: 12, before: 30, loss: 0.05, seconds: 40 },
])(
  '$peers busy peers are on the tunnel $seconds s after a filter appears at second $before (loss $loss), until it is gone',
  ({ peers, before, loss, seconds }) => {
    const host = new Host(peers);
    host.run(before, OPEN, loss);
    host.run(seconds, FILTERED, loss);
    expect(host.kinds).toEqual(['vxlan']);
    host.run(120, FILTERED, loss);
    expect([...host.used]).toEqual(['vxlan']);
    host.run(20, OPEN);
    expect(host.kinds).toEqual(['direct']);
  },
);

test('an idle peer among 1,000 moves to the tunnel within 15 s once it is busy', () => {
  const host = new Host(1_000);
  host.table.setBusy(new Set(), 0);
  host.run(20, FILTERED);
  const busy = toCidr('10.7.7.0/24');
  host.table.setBusy(new Set([busy]), 20_000);
  host.run(15, FILTERED);
  expect(host.table.peers.get(busy)?.selection.kind).toBe('vxlan');
});

test.each<[string, Network, number]>([
  ['5 % of packet loss', OPEN, 0.05],
  ['a peer without an agent', NO_AGENT, 0],
  ['a kernel that refuses the direct probes', ({ role }) => (role === 'probe' ? 'void' : 'answered'), 0.05],
  [
    'a filter, and a kernel that refuses the control',
    (probe) => (probe.role === 'control' ? 'void' : FILTERED(probe)),
    0,
  ],
])('the direct path is kept for an hour with %s', (_, network, loss) => {
  const host = new Host(2);
  host.run(10, network);
  host.run(3_600, (probe) => (probe.role ? network(probe) : 'answered'), loss);
  expect(host.hasRuledOut).toBe(false);
  expect([host.kinds, host.isSilent]).toEqual([['direct'], network === NO_AGENT]);
});

test('a dead direct path is not ruled out, so it returns without a UDP reply', () => {
  const host = new Host(1);
  host.run(10, OPEN);
  host.run(60, ({ kind }) => (kind === 'direct' ? 'lost' : 'answered'));
  expect(host.kinds).toEqual(['vxlan']);
  host.run(20, NO_AGENT);
  expect(host.kinds).toEqual(['direct']);
});

test.each([
  { isDirectRuledOut: true, kind: 'vxlan' },
  { isDirectRuledOut: false, kind: 'direct' },
])(
  'after a restart on the tunnel, a peer without an agent ends on $kind if the verdict was $isDirectRuledOut',
  ({ isDirectRuledOut, kind }) => {
    const host = new Host(1, { kind: 'vxlan', mtu: null, isDirectRuledOut });
    host.run(120, NO_AGENT);
    expect(host.kinds).toEqual([kind]);
  },
);

test('a path that is ruled out is used while the tunnel is dead, also after a restart', () => {
  const withoutTunnel: Network = (probe) => (probe.kind === 'vxlan' ? 'lost' : FILTERED(probe));
  const host = new Host(1, { kind: 'direct', mtu: null, isDirectRuledOut: true });
  host.run(30, withoutTunnel);
  expect([...host.used]).toEqual(['direct']);
  host.run(10, FILTERED);
  expect(host.kinds).toEqual(['vxlan']);
  host.run(4, withoutTunnel);
  expect(host.kinds).toEqual(['direct']);
});

test("a tunnel that drops pings keeps the traffic while the peer's agent is stopped", () => {
  const host = new Host(1);
  host.run(15, (probe) => (probe.kind === 'direct' ? FILTERED(probe) : probe.asksAgent ? 'agent' : 'lost'));
  host.run(60, (probe) => (probe.kind === 'direct' ? NO_AGENT(probe) : 'lost'));
  expect([...host.used]).toEqual(['vxlan']);
});

test.each<[string, boolean, Network]>([
  ['idle peers', false, OPEN],
  ['idle peers behind a filter', false, FILTERED],
  ['idle peers without agents', false, NO_AGENT],
  ['busy peers', true, OPEN],
])('1,000 %s get no more than 20 probes a second', (_, isBusy, network) => {
  const host = new Host(1_000);
  host.table.setBusy(isBusy ? null : new Set(), 0);
  host.run(5, network);
  // On top of the rate comes the budget's reserve.
  expect(30 * host.run(30, network)).toBeLessThanOrEqual(30 * 20 + 60);
});

test.each<[string, Network]>([
  ['behind a filter', FILTERED],
  ['without agents', NO_AGENT],
])('300 busy peers %s are back at 20 probes a second once each has been checked', (_, network) => {
  const host = new Host(300);
  host.run(300, network);
  expect(60 * host.run(60, network)).toBeLessThanOrEqual(60 * 20 + 60);
});

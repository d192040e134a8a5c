/** The path table among hundreds of peers that start and fail together, in simulated time. */
import { expect, test } from 'vitest';
import type { PathState } from '../../../../src/api/status.ts';
import { PathTable, type Probe } from '../../../../src/dataplane/paths/path-table.ts';
import { type Cidr, toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const PATH = { possible: true, via: toIp('10.99.1.12'), mtu: 1450 } as const;
const PATHS = [
  { kind: 'direct', ...PATH },
  { kind: 'vxlan', ...PATH },
] as const;

class Peers {
  readonly subnets: readonly Cidr[];
  isLost: (probe: Probe) => boolean = () => false;
  readonly #table = new PathTable(() => 0.5, 0);
  #nowMs = 0;

  constructor(count: number, traffic: 'busy' | 'idle') {
    this.subnets = Array.from({ length: count }, (_, n) => toCidr(`10.${5 + (n >> 8)}.${n & 255}.0/24`));
    this.#table.setTargets(
      this.subnets.map((subnet) => ({ subnet, paths: PATHS })),
      new Map(),
      0,
    );
    this.#table.setBusy(traffic === 'busy' ? null : new Set(), 0);
  }

  failFirst(count: number): void {
    const failed = new Set(this.subnets.slice(0, count));
    this.isLost = ({ subnet }) => failed.has(subnet);
  }

  /** Returns the number of probes in each step. */
  run(seconds: number): readonly number[] {
    const steps: number[] = [];
    const endMs = this.#nowMs + 1_000 * seconds;
    while (this.#nowMs < endMs) {
      const { probes, wakeAtMs } = this.#table.step(this.#nowMs);
      const answered = probes.filter((probe) => !this.isLost(probe));
      this.#nowMs = answered.length > 0 ? this.#nowMs + 1 : wakeAtMs;
      for (const { id } of answered) this.#table.answered(id, this.#nowMs);
      steps.push(probes.length);
    }
    return steps;
  }

  count(state: PathState): number {
    return [...this.#table.peers.values()].filter(({ selection }) => selection.state === state).length;
  }
}

test.each([
  { all: 12, rack: 6, traffic: 'busy', seconds: 5 },
  { all: 60, rack: 20, traffic: 'busy', seconds: 12 },
  { all: 500, rack: 167, traffic: 'idle', seconds: 75 },
] as const)(
  '$rack of $all $traffic peers are down $seconds s after they fail, and so is a second rack a minute later',
  ({ all, rack, traffic, seconds }) => {
    const peers = new Peers(all, traffic);
    peers.run(30);
    for (const failed of [rack, 2 * rack]) {
      peers.failFirst(failed);
      peers.run(seconds);
      expect([peers.count('down'), peers.count('direct')]).toEqual([failed, all - failed]);
      peers.run(60 - seconds);
    }
  },
);

test('among 1,500 idle peers, the budget is used and no failed peer is overlooked', () => {
  const peers = new Peers(1_500, 'idle');
  peers.run(10);
  expect(peers.run(30).reduce((sum, probes) => sum + probes)).toBeGreaterThan(15 * 30);
  const failed = new Set(peers.subnets.filter((_, place) => place % 100 === 99));
  peers.isLost = ({ subnet }) => failed.has(subnet);
  peers.run(240);
  expect(peers.count('down')).toBe(failed.size);
});

test('traffic to 60 busy peers moves to the tunnel when all direct paths fail', () => {
  const peers = new Peers(60, 'busy');
  peers.run(30);
  peers.isLost = ({ kind }) => kind === 'direct';
  peers.run(10);
  expect(peers.count('vxlan')).toBe(60);
});

test.each([0, 3])(
  'a new host has 250 direct paths within 5 s if the peers learn of it after %i s',
  (late) => {
    const peers = new Peers(250, 'idle');
    peers.failFirst(250);
    const unanswered = peers.run(late);
    peers.failFirst(0);
    const answered = peers.run(5 - late);
    expect(peers.count('direct')).toBe(250);
    expect(Math.max(...unanswered, ...answered)).toBeLessThanOrEqual(128);
  },
);

test.each(['busy', 'idle'] as const)(
  '%s peers that stay down get no more than 20 probes a second',
  (traffic) => {
    const peers = new Peers(100, traffic);
    peers.run(10);
    peers.failFirst(100);
    peers.run(75);
    expect(peers.run(30).reduce((sum, probes) => sum + probes)).toBeLessThanOrEqual(20 * 30);
  },
);

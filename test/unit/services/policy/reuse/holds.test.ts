import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { type NodeId, toNodeId } from '../../../../../src/cluster/state/members/node-id.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { Holds } from '../../../../../src/services/policy/reuse/holds.ts';

const ADDRESS = toIp('10.5.1.2');
const [FIRST, SECOND] = [toNodeId('a'.repeat(32)), toNodeId('b'.repeat(32))];
const TTL_MS = 1_000;

/** One address, and two other hosts that get the lists when a test says so. */
class Site {
  holds = new Holds(null, new Map());
  owner: string | null = null;
  nowMs = 0;
  #version = 0;
  readonly #received = new Map<NodeId, number>();
  /** For each host, until when its clients may take the address for each container. */
  readonly #beliefs = new Map([FIRST, SECOND].map((host) => [host, new Map<string, number>()]));

  assign(owner: string | null): void {
    this.owner = owner;
    this.holds.follow(
      new Map(owner === null ? [] : [[ADDRESS, [owner]]]),
      ++this.#version,
      [FIRST, SECOND],
      this.nowMs,
    );
    this.wait(0);
  }

  deliver(...hosts: readonly NodeId[]): void {
    for (const host of hosts) {
      const beliefs = this.#beliefs.get(host) ?? new Map();
      for (const [name, untilMs] of beliefs) beliefs.set(name, Math.min(untilMs, this.nowMs + TTL_MS));
      if (this.owner !== null) beliefs.set(this.owner, Number.POSITIVE_INFINITY);
      this.#received.set(host, this.#version);
    }
    this.wait(0);
  }

  wait(ms: number): void {
    this.nowMs += ms;
    const receiptOf = (host: NodeId) => ({
      outdated: [],
      sequence: this.#received.get(host) ?? 0,
    });
    this.holds.advance(receiptOf, this.nowMs);
  }

  /** Restarts the agent. The address gets this owner meanwhile. */
  restart(owner: string | null): void {
    this.holds = new Holds(JSON.parse(JSON.stringify(this.holds.saved)), new Map());
    this.#version = 0;
    this.#received.clear();
    this.assign(owner);
  }

  get closedTo(): readonly NodeId[] {
    return this.holds.closedTo(ADDRESS);
  }

  isMisled(host: NodeId): boolean {
    const beliefs = [...(this.#beliefs.get(host) ?? [])];
    return beliefs.some(([name, untilMs]) => name !== this.owner && untilMs > this.nowMs);
  }
}

function siteWith(owner: string): Site {
  const site = new Site();
  site.assign(owner);
  site.deliver(FIRST, SECOND);
  return site;
}

test('an address is closed to every host that may take it for another container, and opens to all in the end', async () => {
  const owner = fc.constantFrom('site', 'admin', 'db', null);
  const step = fc.oneof(
    owner.map((name) => (site: Site) => site.assign(name)),
    owner.map((name) => (site: Site) => site.restart(name)),
    fc.constantFrom(FIRST, SECOND).map((host) => (site: Site) => site.deliver(host)),
    fc.nat(4_000).map((ms) => (site: Site) => site.wait(ms)),
  );
  const holdsAlways = fc.property(fc.array(step, { maxLength: 40, size: 'max' }), (steps) => {
    const site = new Site();
    for (const act of steps) {
      act(site);
      expect(site.closedTo).toEqual(
        expect.arrayContaining([FIRST, SECOND].filter((host) => site.isMisled(host))),
      );
    }
    site.deliver(FIRST, SECOND);
    site.wait(80_000);
    expect(site.holds.isEmpty).toBe(true);
  });
  await fc.assert(holdsAlways, { numRuns: 500 });
});

describe('the wait', () => {
  test('is under three seconds for another owner', () => {
    const site = siteWith('site');
    site.assign('admin');
    site.wait(500);
    site.deliver(FIRST, SECOND);
    site.wait(1_900);
    expect(site.closedTo).toEqual([FIRST, SECOND]);
    site.wait(500);
    expect(site.closedTo).toEqual([]);
  });

  test('ends at once when the same owner is back, unless another had the address in between', () => {
    const site = siteWith('site');
    site.assign(null);
    expect(site.closedTo).toEqual([FIRST, SECOND]);
    site.assign('site');
    expect(site.closedTo).toEqual([]);
    site.assign('admin');
    site.assign('site');
    expect(site.closedTo).toEqual([FIRST, SECOND]);
  });

  test('for a host that is off closes the address to no other, and ends when that host is removed', () => {
    const site = siteWith('site');
    site.assign('admin');
    site.deliver(FIRST);
    site.wait(3_600_000);
    expect(site.holds.closedGroups()).toEqual([{ addresses: [ADDRESS], hosts: [SECOND] }]);
    site.holds.advance(() => null, site.nowMs);
    expect(site.holds.isEmpty).toBe(true);
  });
});

test('without a saved state, the log tells which addresses have changed hands', () => {
  const closedFor = (owner: string): readonly NodeId[] => {
    const holds = new Holds(null, new Map([[ADDRESS, ['site']]]));
    holds.follow(new Map([[ADDRESS, ['an id', owner]]]), 1, [FIRST], 0);
    return holds.closedTo(ADDRESS);
  };
  expect([closedFor('site'), closedFor('admin')]).toEqual([[], [FIRST]]);
});

test('repeated SYNs are refused only after a release that the agent has not seen by itself', () => {
  const site = siteWith('site');
  site.assign(null);
  site.assign('admin');
  expect(site.holds.closedToRepeats(site.nowMs)).toEqual([]);
  site.restart('site');
  expect([60_000, 80_000].map((ms) => site.holds.closedToRepeats(ms))).toEqual([[ADDRESS], []]);
});

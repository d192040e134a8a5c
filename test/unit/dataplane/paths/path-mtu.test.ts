import { describe, expect, test } from 'vitest';
import { PathMtu } from '../../../../src/dataplane/paths/path-mtu.ts';

/** Probes a path that carries `passes` bytes until the MTU is known. Returns how many probes it took. */
function settle(mtu: PathMtu, passes: number, nowMs = 0): number {
  for (let probes = 1; ; probes++) {
    const next = mtu.next(nowMs);
    if (next <= passes) mtu.answered(next, nowMs);
    else mtu.lost(next, 0, nowMs);
    if (!mtu.isSearching) return probes;
  }
}

describe('the path MTU', () => {
  test('equals the link MTU until probes find a lower one', () => {
    const mtu = new PathMtu(4, 1500);
    expect([mtu.mtu, mtu.verified]).toEqual([1500, null]);
    expect(settle(mtu, 9000)).toBe(1);
    expect([mtu.mtu, mtu.verified]).toEqual([1500, 1500]);
  });

  test('is found to the byte with a few dozen probes', () => {
    for (const passes of [576, 577, 1280, 1399, 1400, 1499, 8999]) {
      const mtu = new PathMtu(4, 9000);
      expect(settle(mtu, passes)).toBeLessThan(60);
      expect([passes, mtu.mtu, mtu.verified]).toEqual([passes, passes, passes]);
    }
  });

  test('is the inherited one until a probe shows otherwise', () => {
    const mtu = new PathMtu(4, 1500, 1300);
    expect([mtu.mtu, mtu.verified, mtu.next(0)]).toEqual([1300, null, 1500]);
    expect(settle(mtu, 1300)).toBeLessThan(10);
    expect([mtu.mtu, mtu.verified]).toEqual([1300, 1300]);
    const longer = new PathMtu(4, 1500, 1300);
    settle(longer, 1500);
    expect(longer.mtu).toBe(1500);
    for (const nonsense of [0, 575, 1500, 9000]) expect(new PathMtu(4, 1500, nonsense).mtu).toBe(1500);
  });

  test("is never below the family's minimum, also on a path that was impossible at first", () => {
    const mtu = new PathMtu(6, 0);
    mtu.setLinkMtu(1440);
    settle(mtu, 0);
    expect(mtu.mtu).toBe(1280);
  });

  test('does not change during a search', () => {
    const mtu = new PathMtu(4, 1500);
    for (let probes = 0; probes < 8; probes++) mtu.lost(mtu.next(0), 0, 0);
    expect(mtu.mtu).toBe(1500);
  });

  test('is not lowered for two lost probes, nor for eight on a lossy path', () => {
    for (const [losses, loss] of [
      [2, 0],
      [8, 0.2],
    ] as const) {
      const mtu = new PathMtu(4, 1500);
      for (let probes = 0; probes < losses; probes++) mtu.lost(1500, loss, 0);
      expect(mtu.next(0)).toBe(1500);
      mtu.lost(1500, loss, 0);
      expect(mtu.next(0)).toBeLessThan(1500);
    }
  });

  test('is confirmed by one probe of the length in use, which is repeated if it is lost', () => {
    const mtu = new PathMtu(4, 1500);
    settle(mtu, 1400);
    expect([mtu.next(59_000), settle(mtu, 1400, 59_000), mtu.confirmedMs]).toEqual([1400, 1, 59_000]);
    mtu.lost(1400, 0, 59_500);
    // The length that was lost comes first, even when it is time to try a longer packet.
    expect([mtu.isSearching, mtu.next(60_500)]).toEqual([true, 1400]);
    mtu.answered(1400, 60_600);
    expect([mtu.isSearching, mtu.mtu]).toEqual([false, 1400]);
  });

  test('is lowered at any time and raised once a minute, and an unchanged one costs few probes', () => {
    const mtu = new PathMtu(4, 1500);
    settle(mtu, 1500);
    settle(mtu, 1400, 3_000);
    expect(mtu.mtu).toBe(1400);
    settle(mtu, 1300, 6_000);
    expect([mtu.mtu, mtu.next(65_000), mtu.next(66_000)]).toEqual([1300, 1300, 1500]);
    expect(settle(mtu, 1300, 66_000)).toBeLessThan(9);
    expect(mtu.mtu).toBe(1300);
    settle(mtu, 1500, 126_000);
    expect(mtu.mtu).toBe(1500);
  });

  test('is discovered again when the links change', () => {
    const mtu = new PathMtu(6, 1500);
    settle(mtu, 1400);
    mtu.setLinkMtu(9000);
    expect([mtu.mtu, mtu.verified]).toEqual([9000, null]);
    settle(mtu, 100);
    // Every IPv6 link carries 1280 bytes.
    expect(mtu.mtu).toBe(1280);
  });
});

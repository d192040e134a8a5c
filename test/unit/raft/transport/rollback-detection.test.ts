import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { SEEN_MS } from '../../../../raft/limits.ts';
import type { DiskPosition } from '../../../../raft/storage/storage.ts';
import {
  describeRollback,
  isBehind,
  NO_POSITION,
  SeenPositions,
} from '../../../../raft/transport/rollback-detection.ts';

const [one, two] = [toReplicaId(1), toReplicaId(2)];

function at(writeSequence: number, term: number): DiskPosition {
  return { writeSequence, term: toTerm(term) };
}

describe("the record of peers' disk positions", () => {
  it('keeps the highest value of both fields, in any order of arrival', async () => {
    const positions = fc.array(fc.record({ writeSequence: fc.nat(20), term: fc.nat(20).map(toTerm) }), {
      minLength: 1,
    });
    await fc.assert(
      fc.property(positions, (list) => {
        const seenPositions = new SeenPositions();
        for (const position of list) seenPositions.observe(one, position);
        const highest = at(
          Math.max(...list.map(({ writeSequence }) => writeSequence)),
          Math.max(...list.map(({ term }) => term)),
        );
        expect(seenPositions.entries().get(one) ?? NO_POSITION).toEqual(highest);
        expect(seenPositions.entries().get(two)).toBe(undefined);
      }),
    );
  });

  it('identifies a peer whose disk was rolled back', () => {
    expect(isBehind(at(5, 2), undefined)).toBe(false);
    expect(isBehind(at(5, 2), at(5, 2))).toBe(false);
    expect(isBehind(at(9, 3), at(5, 2))).toBe(false);
    expect(isBehind(at(4, 2), at(5, 2))).toBe(true);
    expect(isBehind(at(9, 1), at(5, 2))).toBe(true);
  });

  it('returns entries that later updates do not modify', () => {
    const seenPositions = new SeenPositions();
    seenPositions.observe(one, at(5, 2));
    const before = seenPositions.entries();
    seenPositions.observe(one, at(6, 2));
    seenPositions.forget(two);
    expect(before).toEqual(new Map([[one, at(5, 2)]]));
    seenPositions.forget(one);
    expect(seenPositions.entries()).toEqual(new Map());
  });

  it('reports changes at a limited rate', () => {
    const seenPositions = new SeenPositions();
    expect(seenPositions.takeNews(0)).toBe(null);
    seenPositions.observe(one, at(5, 2));
    expect(seenPositions.takeNews(10)).toEqual(new Map([[one, at(5, 2)]]));
    seenPositions.observe(one, at(5, 1));
    expect(seenPositions.takeNews(10 + SEEN_MS)).toBe(null);
    seenPositions.observe(one, at(6, 2));
    expect(seenPositions.takeNews(10 + SEEN_MS)).toEqual(new Map([[one, at(6, 2)]]));
    seenPositions.observe(two, at(1, 1));
    expect(seenPositions.takeNews(9 + 2 * SEEN_MS)).toBe(null);
    expect(seenPositions.takeNews(10 + 2 * SEEN_MS)?.size).toBe(2);
  });

  it('omits an unknown term', () => {
    expect(describeRollback(two, at(80, 4), at(120, 0))).toContain(
      'its peers have seen write 120: its directory',
    );
  });

  it('describes a rollback in one sentence, with what was lost and what to do', () => {
    expect(describeRollback(two, at(80, 4), at(120, 5))).toMatchInlineSnapshot(
      '"the storage of replica 2 is at write 80 of term 4, but its peers have seen write 120 of term 5: its directory was replaced by an older copy; remove the replica from the cluster and let the host join again"',
    );
  });
});

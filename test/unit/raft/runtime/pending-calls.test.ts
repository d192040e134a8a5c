import { describe, expect, it } from 'vitest';
import { type Entry, type EntryId, toLogIndex, toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { Proposals } from '../../../../raft/runtime/pending-calls.ts';

const voters = [toReplicaId(1)];

function at(index: number, term: number): EntryId {
  return { index: toLogIndex(index), term: toTerm(term) };
}

function configuration(id: EntryId, outgoing: readonly number[]): Entry {
  return {
    kind: 'configuration',
    ...id,
    configuration: { voters, outgoing: outgoing.map(toReplicaId), learners: [] },
  };
}

describe('proposals', () => {
  it('resolve with the result of their log entry', async () => {
    const proposals = new Proposals<string>();
    const fate = proposals.command(at(5, 2));
    const entry = { kind: 'command', ...at(5, 2), payload: new Uint8Array() } as const;
    proposals.commandApplied(entry, 'done');
    proposals.applied(entry);
    expect(await fate).toEqual({ kind: 'applied', index: 5, result: 'done' });
  });

  it('resolve as `lost` when another entry is committed at their index', async () => {
    const proposals = new Proposals<string>();
    const fates = [proposals.command(at(5, 2)), proposals.command(at(6, 2)), proposals.change(at(7, 2))];
    const entry = { kind: 'command', ...at(5, 3), payload: new Uint8Array() } as const;
    proposals.commandApplied(entry, 'of somebody else');
    proposals.applied(entry);
    proposals.applied({ kind: 'noop', ...at(6, 3) });
    proposals.applied(configuration(at(7, 3), []));
    expect(await Promise.all(fates)).toEqual(fates.map(() => ({ kind: 'lost' })));
  });

  it('resolve the earlier one as `lost` when two wait for the same index', async () => {
    const proposals = new Proposals<string>();
    const earlier = proposals.command(at(5, 2));
    const later = proposals.command(at(5, 4));
    expect(await earlier).toEqual({ kind: 'lost' });
    proposals.loseUpTo(toTerm(3));
    const entry = { kind: 'command', ...at(5, 4), payload: new Uint8Array() } as const;
    proposals.commandApplied(entry, 'done');
    expect(await later).toMatchObject({ kind: 'applied' });
  });

  it('resolve a membership change once the joint phase ends, under any leader', async () => {
    const proposals = new Proposals<string>();
    const fate = proposals.change(at(5, 2));
    proposals.applied(configuration(at(5, 2), [1]));
    proposals.applied(configuration(at(6, 3), []));
    expect(await fate).toMatchObject({ kind: 'applied', index: 6 });
  });

  it('resolve as `lost` when their term has ended, including joint membership changes', async () => {
    const proposals = new Proposals<string>();
    const fates = [proposals.command(at(5, 2)), proposals.change(at(6, 2)), proposals.change(at(4, 2))];
    proposals.applied(configuration(at(4, 2), [1]));
    proposals.loseUpTo(toTerm(2));
    expect(await Promise.all(fates)).toEqual(fates.map(() => ({ kind: 'lost' })));
  });
});

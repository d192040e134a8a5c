import { expect, test } from 'vitest';
import { raftOptions } from '../../../../raft/core/options.ts';

const DEFAULTS = {
  heartbeatMs: 250,
  learnerHeartbeatMs: 1_000,
  electionTimeoutMsMin: 1_000,
  electionTimeoutMsMax: 2_000,
  retransmitMsMin: 10,
  retransmitMsInitial: 100,
  commitNoticeMs: 10,
  snapshotRetryMs: 10_000,
  snapshotChunkBytes: 256 << 10,
  maxSnapshotInflightBytes: 1 << 20,
  maxSnapshotBytes: 256 << 20,
  maxProbeBytes: 1_200,
  maxAppendBytes: 64 << 10,
  maxInflightBytes: 256 << 10,
  maxInflightMessages: 128,
  maxCommandBytes: 1 << 20,
  maxUncommittedBytes: 16 << 20,
  trailingEntries: 500,
  laggingEntries: 10_000,
};

test('Raft options have these defaults, and the others are off', () => {
  expect(raftOptions()).toEqual(DEFAULTS);
});

test('each Raft option can be set without changing another', () => {
  const overrides = [
    ...Object.entries(DEFAULTS).map(([name, value]) => ({ [name]: value + 1 })),
    { manyLearnersHeartbeatMs: 2_000 },
    { learnerTimeoutMs: 5_000 },
    { batchesForLearners: true },
  ];
  for (const override of overrides) expect(raftOptions(override)).toEqual({ ...DEFAULTS, ...override });
});

test.each([
  [{ heartbeatMs: 0 }, 'heartbeatMs must be an integer of at least 1, not 0'],
  [{ maxAppendBytes: 1.5 }, 'maxAppendBytes must be an integer'],
  [{ trailingEntries: -1 }, 'trailingEntries must be an integer of at least 0'],
  [{ electionTimeoutMsMin: 2_000, electionTimeoutMsMax: 2_000 }, 'more than electionTimeoutMsMin'],
  [{ heartbeatMs: 600 }, 'at least twice heartbeatMs'],
  [{ maxCommandBytes: 100, maxUncommittedBytes: 99 }, 'at least maxCommandBytes'],
  [{ trailingEntries: 10, laggingEntries: 9 }, 'at least trailingEntries'],
])('the Raft options %j are rejected', (overrides, reason) => {
  expect(() => raftOptions(overrides)).toThrow(reason);
});

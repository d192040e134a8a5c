/** Which differences `status --watch` counts as a change. */

import { expect, test } from 'vitest';
import type { PathStatus, Status } from '../../../src/api/status.ts';
import { parseProblem } from '../../../src/api/status.ts';
import { withoutFluctuation } from '../../../src/cli/commands/status.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { healthy } from '../../support/samples/status.ts';

const proven: PathStatus = { state: 'proven', rttMs: 0.3, loss: 0, mtu: 1500, reason: null };
const status = buildStatus(healthy);
const withPath = (direct: PathStatus, more: Partial<Status> = {}): Status => ({
  ...status,
  peers: status.peers.map((peer) => ({ ...peer, direct })),
  ...more,
});

test('status --watch ignores changes of round-trip time, loss and log indexes', () => {
  const later = withPath(
    { ...proven, rttMs: 0.7, loss: 0.01 },
    { raft: { ...status.raft, commitIndex: 9_000 } },
  );
  expect(withoutFluctuation(later)).toEqual(withoutFluctuation(withPath(proven)));
});

test('status --watch reports a failed path, a new problem and a leader change', () => {
  const before = withoutFluctuation(withPath(proven));
  expect(withoutFluctuation(withPath({ ...proven, state: 'dead' }))).not.toEqual(before);
  expect(withoutFluctuation(withPath(proven, { raft: { ...status.raft, leader: null } }))).not.toEqual(
    before,
  );
  const problem = parseProblem({ code: 'x', severity: 'error', text: 'X.', fix: 'Y.' });
  expect(withoutFluctuation(withPath(proven, { problems: [problem] }))).not.toEqual(before);
});

/** What the log says while an agent's status changes. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { StatusWatch } from '../../../../src/agent/monitoring/status-watch.ts';
import { examplesOf, PROBLEM_CODES, problem } from '../../../../src/api/problems/catalogue.ts';
import { logProblem } from '../../../../src/api/problems/problem-log.ts';
import type { AgentState } from '../../../../src/diagnose/status/agent-state.ts';
import { createLog, type ProcessLog } from '../../../../src/lib/logging/log.ts';
import { downPeer, healthy, raft } from '../../../support/samples/status.ts';

let state: AgentState;
let log: ProcessLog;
let watch: StatusWatch;
const lines: { readonly event: string; readonly leader?: string }[] = [];

/** Keeps the agent in a state, and returns the events that are logged meanwhile. */
async function during(seconds: number, change: Partial<AgentState> = {}): Promise<readonly string[]> {
  const before = lines.length;
  state = { ...healthy, ...change };
  await vi.advanceTimersByTimeAsync(seconds * 1_000);
  return lines.slice(before).map(({ event }) => event);
}

function ledBy(id: number | null, seconds: number): Promise<readonly string[]> {
  watch.noteLeader(id === null ? null : toReplicaId(id));
  return during(seconds, {
    raft: { ...raft, leader: id === null ? null : { id: `${id}`, name: `host-${id}` } },
  });
}

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance', 'hrtime', 'Date'] });
  log = createLog(
    { level: 'info', format: 'json', colours: false },
    { write: (line) => lines.push(JSON.parse(line)) },
  );
  watch = new StatusWatch(async () => state, log);
  watch.noteLeader(toReplicaId(1));
  await during(1);
});

afterEach(async () => {
  await watch.close();
  vi.useRealTimers();
});

test('a healthy host logs nothing', async () => {
  expect(await during(600)).toEqual([]);
});

test('an election logs the new leader, and no error', async () => {
  expect([...(await ledBy(null, 2)), ...(await ledBy(2, 60))]).toEqual(['leader-changed']);
  expect(lines.at(-1)).toMatchObject({ level: 'info', leader: 'host-2', term: 4 });
});

test('a lost quorum is logged once, and counts as regained only with a leader', async () => {
  expect(await ledBy(null, 4)).toEqual(['no-quorum']);
  expect(await during(60, { raft: { ...raft, leader: null, missingVoters: [downPeer] } })).toEqual([]);
  expect(await during(60, { raft: null })).toEqual(['raft-not-running']);
  expect(await ledBy(2, 1)).toEqual(['leader-changed', 'quorum-regained', 'problem-resolved']);
});

test('a missing voter does not count as resolved when the quorum is lost too', async () => {
  expect(await during(15, { raft: { ...raft, missingVoters: [downPeer] } })).toEqual(['voter-missing']);
  expect(await ledBy(null, 15)).toEqual(['no-quorum']);
});

test('a quorum that flaps for an hour logs each event about once a minute, and then the last leader', async () => {
  const events: string[] = [];
  for (let id = 2; id <= 600; id++) events.push(...(await ledBy(null, 5)), ...(await ledBy(id, 1)));
  for (const event of ['no-quorum', 'quorum-regained', 'leader-changed'])
    expect(events.filter((each) => each === event).length, event).toBeLessThanOrEqual(70);
  await ledBy(601, 80);
  expect(lines.at(-1)?.leader).toBe('host-601');
});

test('every problem of the catalogue is logged, also beside a hundred dead peers', async () => {
  const peers = Array.from({ length: 100 }, (_, at) => ({ ...downPeer, name: `host-${at}` }));
  const events = await during(15, { peers, problems: PROBLEM_CODES.flatMap((code) => examplesOf(code)) });
  expect(new Set(events)).toEqual(new Set(PROBLEM_CODES));
  expect(events.filter((event) => event === 'peer-down')).toHaveLength(10);
});

test('a changed count is not logged, but a problem that returns is', async () => {
  const missing = (count: number) => ({ routes: { ...healthy.routes, desired: 9, missing: count } });
  expect(await during(15, missing(2))).toEqual(['route-missing']);
  expect(await during(15, missing(3))).toEqual([]);
  expect(await during(15)).toEqual(['problem-resolved']);
  expect(await during(15, missing(3))).toEqual(['route-missing']);
});

test('a problem that its part has logged is not repeated', async () => {
  const found = problem('conntrack-full', { limit: 9 });
  logProblem(log, found);
  expect(await during(60, { problems: [found] })).toEqual([]);
  expect(await during(15)).toEqual(['problem-resolved']);
});

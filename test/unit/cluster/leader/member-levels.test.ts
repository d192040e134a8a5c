/** What a voter knows of the members' feature levels: from sessions, from other voters, and from its own disk. */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { type ReplicaId, toReplicaId } from '../../../../raft/index.ts';
import { type LevelRecord, parseClusterFile, saveClusterFile } from '../../../../src/cluster/cluster-file.ts';
import { MemberLevels } from '../../../../src/cluster/leader/member-levels.ts';
import { encodeRpc, parseRpcAnswer, refused } from '../../../../src/cluster/rpc/rpc.ts';
import { EXIT, userError } from '../../../../src/lib/errors.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster } from '../../../support/samples/cluster-state.ts';
import { probeAnswer } from '../fixtures.ts';

const [self, voter, laptop] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];
const seen = (level: number, seenAt: number, replicaId = laptop): LevelRecord => ({
  replicaId,
  level,
  seenAt,
});
const MEMBERSHIP = {
  state: 'member',
  clusterId: 'c',
  epoch: 1,
  replicaId: self,
  caCert: '',
  nodeCert: '',
  known: [],
  announced: true,
} as const;

/** Replica 1 at the cluster time 100. `running` has the connected replicas and their levels, `theirs` the other voter's records. */
function levelsWith(
  stored: readonly LevelRecord[],
  theirs: readonly LevelRecord[] = [],
  learners = [laptop],
) {
  const running = new Map<ReplicaId, number>([[voter, 7]]);
  const levels = new MemberLevels(
    {
      id: self,
      state: cluster(3).state,
      raft: { configuration: { voters: [self, voter], outgoing: [], learners } },
      clusterTime: 100,
      sessions: { with: (id) => (running.has(id) ? { openedMs: 1 } : null) },
      onChange: () => undefined,
      ask: async (id, { method }) =>
        method === 'probe'
          ? probeAnswer({ featureLevel: running.get(id) ?? 0 })
          : { kind: 'member-levels', levels: theirs },
    },
    stored,
  );
  return { levels, running };
}

const OUTDATED = [{ isOutdated: true, isResponding: false }];
const UNKNOWN = [{ isOutdated: false, isResponding: false }];

it.each<[string, readonly LevelRecord[], readonly LevelRecord[], readonly object[]]>([
  ['is no obstacle if it supported the level', [seen(7, 10)], [], []],
  ['is no obstacle if only another voter has seen it', [], [seen(7, 10)], []],
  ['is no obstacle if another voter has seen its upgrade', [seen(6, 10)], [seen(7, 20)], []],
  ['is outdated if another voter has seen its rollback', [seen(7, 10)], [seen(6, 20)], OUTDATED],
  ['is outdated if another voter has missed its rollback', [seen(6, 20)], [seen(7, 10)], OUTDATED],
  ['has an unknown version if nobody has seen it', [], [], UNKNOWN],
  ['does not inherit the record of another replica id', [seen(7, 10, toReplicaId(9))], [], UNKNOWN],
])('a host that is off %s', async (_, stored, theirs, obstacles) => {
  expect(await levelsWith(stored, theirs).levels.obstacles(7, true)).toMatchObject(obstacles);
});

it('a host that is off is always an obstacle when records are not trusted', async () => {
  expect(await levelsWith([seen(7, 10)]).levels.obstacles(7, false)).toMatchObject(UNKNOWN);
});

it('a rollback replaces a record from a clock that was ahead', async () => {
  const { levels, running } = levelsWith([seen(7, 900)], [seen(7, 900)]);
  running.set(laptop, 6);
  await levels.probe(laptop);
  running.delete(laptop);
  expect(await levels.obstacles(7, true)).toMatchObject(OUTDATED);
});

it("a voter fetches and stores the others' records before any command needs them", async () => {
  const dataDir = mkdtempSync(join(tmpdir(), 'tsflannel-levels-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  await saveClusterFile(dataDir, MEMBERSHIP);
  await using _ = levelsWith([], [seen(7, 10)]).levels.keep(dataDir, recordingLog().log);
  await vi.waitFor(() => {
    const stored = parseClusterFile(readFileSync(join(dataDir, 'cluster.json'), 'utf8'));
    expect(stored).toEqual({ ...MEMBERSHIP, levels: [seen(7, 10)] });
  }, 30_000);
});

it('a voter of many hosts gathers the records of new sessions, and saves them when it stops', async () => {
  const dataDir = mkdtempSync(join(tmpdir(), 'tsflannel-levels-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  await saveClusterFile(dataDir, MEMBERSHIP);
  const stored = () => JSON.parse(readFileSync(join(dataDir, 'cluster.json'), 'utf8')).levels;
  const many = Array.from({ length: 100 }, (_, place) => seen(7, 10, toReplicaId(100 + place)));
  const { levels } = levelsWith(
    many,
    [],
    many.map(({ replicaId }) => replicaId),
  );
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const keeper = levels.keep(dataDir, recordingLog().log);
  await vi.advanceTimersByTimeAsync(1);

  levels.observe(laptop, 8);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(vi.getTimerCount(), 'the save is still planned').toBe(1);
  await keeper[Symbol.asyncDispose]();
  expect(stored()).toContainEqual(seen(8, 100));
});

it.each([null, 7, 'x', [{}], [{ ...seen(7, 10), level: '7' }]])(
  'the malformed records %j count as missing',
  (levels) => {
    expect(parseClusterFile(JSON.stringify({ format: 1, ...MEMBERSHIP, levels }))).toEqual(MEMBERSHIP);
  },
);

it('an error that lists many long host names still reaches the other host', () => {
  const error = userError('feature-level', EXIT.usage, 'host, '.repeat(300), 'Upgrade.');
  expect(parseRpcAnswer(encodeRpc(refused(error)))).toMatchObject({ refusal: { code: 'feature-level' } });
});

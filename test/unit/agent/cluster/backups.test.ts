/** When copies of the cluster are written, and how many stay. The timers are faked, the directory is real. */

import { EventEmitter, once } from 'node:events';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { toReplicaId, toTerm } from '../../../../raft/core/types.ts';
import { type BackupSource, Backups } from '../../../../src/agent/cluster/backups.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { decodeSnapshotFile } from '../../../../src/cluster/state/snapshot-file.ts';
import { parseMappings } from '../../../../src/config/ports.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import {
  acquireCommand,
  cluster,
  joinCommand,
  node,
  type Replica,
} from '../../../support/samples/cluster-state.ts';
import { shopCluster } from '../../../support/samples/shop.ts';

let parent: string;
let directory: string;
let state: Replica;
let changed: () => void;
const counters = { snapshotsInstalled: 0 };
const debugEvents = new EventEmitter();

beforeEach(() => {
  parent = mkdtempSync(join(tmpdir(), 'tsflannel-backups-'));
  directory = join(parent, 'backups');
  state = cluster(2);
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance'] });
});
afterEach(() => {
  vi.useRealTimers();
  rmSync(parent, { recursive: true });
});

function start() {
  const { log, events } = recordingLog();
  vi.spyOn(log, 'debug').mockImplementation((event) => void debugEvents.emit(event));
  const replica: BackupSource = {
    get state() {
      return state.state;
    },
    raft: { term: toTerm(7), configuration: { voters: [toReplicaId(1)], outgoing: [], learners: [] } },
    clusterTime: toClusterTime(0),
    counters,
    staleMs: () => 0,
    onChange: (listener: () => void) => {
      changed = listener;
    },
  };
  return { backups: new Backups({ directory, replica, nodeId: node(1), log }), events };
}

/** The indices of the copies that are there, oldest first. */
function saved(): readonly number[] {
  if (!existsSync(directory)) return [];
  return readdirSync(directory)
    .sort()
    .map((name) => {
      const { state: copy } = decodeSnapshotFile(readFileSync(join(directory, name)));
      expect(name).toBe(`epoch-${copy.epoch}-index-${String(copy.index).padStart(12, '0')}.snapshot`);
      return copy.index;
    });
}

/** Advances the clock, which then stands still until a backup is complete, however slow the disk is. */
async function backupAfter(ms: number): Promise<void> {
  const written = once(debugEvents, 'backup-written');
  await vi.advanceTimersByTimeAsync(ms);
  await written;
  await setImmediate(); // lets the worker set its next timer
}

test("a state that the only voter's snapshot replaces is backed up at once", async () => {
  await using backups = start().backups;
  const replaced = state.state.index;
  state.expect('joined', joinCommand(3));
  counters.snapshotsInstalled += 1;
  changed();
  await backups.take();
  expect(saved()).toEqual([replaced, state.state.index]);
});

test('a backup is written soon after start, then on member or lease changes, at most every ten minutes', async () => {
  const { backups } = start();
  await using _ = backups;
  expect([saved(), backups.ageMs]).toEqual([[], null]);
  await backupAfter(5_000);
  const first = state.state.index;
  expect(saved()).toEqual([first]);
  state.expect('joined', joinCommand(3));
  changed();
  state.expect('acquired', acquireCommand(3));
  changed();
  await vi.advanceTimersByTimeAsync(9 * 60_000);
  expect(saved()).toEqual([first]);
  await backupAfter(60_000);
  expect(saved()).toEqual([first, state.state.index]);
  expect(backups.problem).toBeNull();
  expect(backups.ageMs).toBe(0);
});

test('lease renewals alone cause one backup a day', async () => {
  const { subnet } = state.expect('acquired', acquireCommand(2)).lease;
  const { backups } = start();
  await using _ = backups;
  await backupAfter(5_000);
  const first = state.state.index;
  expect(saved()).toEqual([first]);
  state.expect('renewed', {
    kind: 'renew',
    time: state.state.time,
    nodeId: node(2),
    subnet: subnet ?? fail(),
  });
  changed();
  await vi.advanceTimersByTimeAsync(23 * 60 * 60_000);
  expect(saved()).toEqual([first]);
  await backupAfter(60 * 60_000);
  expect(saved()).toEqual([first, state.state.index]);
});

test('a requested backup is written immediately, the newest 24 are kept, and other files are untouched', async () => {
  vi.useRealTimers();
  const { backups } = start();
  await using _ = backups;
  await backups.take();
  await backups.take();
  expect(saved()).toEqual([state.state.index]);
  const note = join(directory, 'epoch-1-index-1.snapshot.mine');
  writeFileSync(note, 'of somebody else');
  for (let n = 3; n < 30; n++) {
    state.expect('joined', joinCommand(n));
    await backups.take();
  }
  const left = readFileSync(note, 'utf8');
  rmSync(note);
  expect([left, saved().length, saved().at(-1)]).toEqual(['of somebody else', 24, state.state.index]);
});

test('a failed backup is reported as a problem until the next one succeeds', async () => {
  vi.useRealTimers();
  writeFileSync(directory, 'a file in its place');
  const { backups, events } = start();
  await using _ = backups;
  await backups.take();
  await backups.take();
  expect(backups.problem).toMatchObject({ code: 'backup-failed', severity: 'warning' });
  expect(events.map(({ event }) => event)).toEqual(['backup-failed']);
  rmSync(directory);
  await backups.take();
  expect([saved(), backups.problem]).toEqual([[state.state.index], null]);
});

function fail(): never {
  throw new Error('no subnet');
}

test('a new forwarded port is backed up, at the latest when the agent stops', async () => {
  state = shopCluster(3, 10).log;
  const { backups } = start();
  await backups.take();
  const first = state.state.index;
  state.expect('ports-set', { kind: 'port-add', ports: parseMappings(['80']), on: 'all', to: [node(1)] });
  changed();
  await backups[Symbol.asyncDispose]();
  expect(saved()).toEqual([first, state.state.index]);
});

test.each(['named network', 'service'])(
  'a new %s is backed up, at the latest when the agent stops',
  async (what) => {
    const { backups } = start();
    let first = 0;
    const backUp = async (): Promise<void> => {
      await backups.take();
      first = state.state.index;
    };
    if (what !== 'service') await backUp();
    state.expect('network-created', {
      kind: 'network-create',
      id: '0000000001',
      name: 'shop',
      range: toCidr('10.6.0.0/16'),
      internal: false,
    });
    if (what === 'service') {
      await backUp();
      const services = [{ network: '0000000001', name: 'backend' }];
      state.expect('addresses-assigned', { kind: 'assign-addresses', nodeId: node(1), services });
    }
    changed();
    await backups[Symbol.asyncDispose]();
    expect(saved()).toEqual([first, state.state.index]);
  },
);

/**
 * Shows that the Raft database stops growing under steady changes. One voter with the agent's options commits the writes
 * of weeks within a minute. LevelDB frees deleted entries only when it merges its files, so the size rises and falls.
 */
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { bootstrapState, LevelStorage, RaftNode, type Transport, toReplicaId } from '../../raft/index.ts';
import { MANY_HOSTS } from '../../src/cluster/replica/replica.ts';
import { directoryMb } from './machine.ts';
import { markdownTable } from './table.ts';

const ENTRY = new Uint8Array(2_000);
/** The state of a cluster with about 1,000 containers. */
const STATE = new Uint8Array(200_000);
const ENTRIES_AT_ONCE = 50;
const PERIODS = 6;

export interface DatabaseRow {
  readonly entries: number;
  /** The largest size since the row before. */
  readonly peakMb: number;
}

export async function measureDatabase(
  isShort: boolean,
  progress: (text: string) => void,
): Promise<readonly DatabaseRow[]> {
  progress('the size of the database');
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-bench-'));
  try {
    return await fill(directory, isShort ? 25_000 : 100_000);
  } finally {
    await rm(directory, { recursive: true });
  }
}

async function fill(directory: string, entriesPerPeriod: number): Promise<readonly DatabaseRow[]> {
  const id = toReplicaId(1);
  const initial = { ...bootstrapState(id), snapshot: null };
  await using storage = await LevelStorage.create(directory, { cluster: 'bench', replica: id }, initial);
  await using node = await RaftNode.start({
    ...MANY_HOSTS,
    id,
    storage,
    transport: withoutPeers(),
    stateMachine: { apply: () => undefined, snapshot: () => [STATE], restore: () => undefined },
    onFatal: (error) => {
      throw error;
    },
  });

  const rows: DatabaseRow[] = [];
  for (let entries = 0; rows.length < PERIODS;) {
    let peakMb = 0;
    while (entries < (rows.length + 1) * entriesPerPeriod) {
      const outcomes = await Promise.all(Array.from({ length: ENTRIES_AT_ONCE }, () => node.propose(ENTRY)));
      entries += outcomes.filter(({ kind }) => kind === 'applied').length;
      peakMb = Math.max(peakMb, await directoryMb(directory));
    }
    rows.push({ entries, peakMb });
  }
  return rows;
}

function withoutPeers(): Transport {
  const nothing = (): undefined => undefined;
  const close = async (): Promise<void> => undefined;
  return {
    send: nothing,
    recall: nothing,
    onMessage: nothing,
    onReachable: nothing,
    onSeen: nothing,
    onRolledBack: nothing,
    position: () => {
      throw new Error('the node has not started');
    },
    close,
    [Symbol.asyncDispose]: close,
  };
}

export function databaseTable(rows: readonly DatabaseRow[]): string {
  return markdownTable(
    ['entries of 2 kB', 'the database at its peak, MB'],
    rows.map(({ entries, peakMb }) => [entries, peakMb].map(String)),
  );
}

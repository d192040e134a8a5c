/** The real owner of tables over a simulated nftables, with fake timers, for testing one table driver without an agent. */
import { onTestFinished, vi } from 'vitest';
import { createLog, type Log } from '../../../src/lib/logging/log.ts';
import { NftTables } from '../../../src/linux/firewall/nft/nft-tables.ts';
import { FakeNftables } from '../in-process/fake-nftables.ts';

/** Longer than a CPU budget or the first retry delays any work. */
const SETTLED_MS = 2_100;

export interface TableBench {
  readonly nftables: FakeNftables;
  readonly tables: NftTables;
  readonly log: Log;
  /** The lines of `log`, as JSON. */
  readonly logged: readonly string[];
}

/** The timers are fake, and the tables are kept repaired, until the current test ends. */
export function tableBench(): TableBench {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setImmediate', 'performance'] });
  const nftables = new FakeNftables();
  const tables = new NftTables(async (argv, input) => nftables.run(argv, input), nftables);
  const repairs = tables.keepRepaired();
  onTestFinished(async () => {
    await repairs.close();
    vi.useRealTimers();
  });
  const logged: string[] = [];
  const sink = { write: (line: string) => logged.push(line) };
  return {
    nftables,
    tables,
    logged,
    log: createLog({ level: 'info', format: 'json', colours: false }, sink),
  };
}

/** Lets a driver finish its background work. */
export async function settle(): Promise<void> {
  await vi.advanceTimersByTimeAsync(SETTLED_MS);
}

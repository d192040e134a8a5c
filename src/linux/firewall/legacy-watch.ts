/** Notices changes to the tables of iptables-legacy. The kernel sends no events for them, so they are polled. */
import { TICK_MS, untilTick } from '../../../raft/tick.ts';
import { rethrow, Worker } from '../../lib/async/worker.ts';
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import { type LegacyTableInfo, LegacyTables } from '../netlink/firewall/legacy-tables.ts';

/** How often the sizes of the tables are read. A flush, and each rule that comes or goes, changes them. */
const PERIOD_MS = TICK_MS / 2;
/** How often a host without any table, as most hosts are, is checked for a first one. */
const UNUSED_PERIOD_MS = 1_000;
/** Every eighth poll reads the tables whole, because a changed chain policy leaves their size the same. */
const POLLS_PER_DIGEST = 8;

export class LegacyWatch {
  readonly #families = new Map<Family, LegacyTables>();
  readonly #onChange: () => void;
  readonly #poller: Worker;
  #outline = '';
  #digest: string;
  #polls = 0;
  #failedReads = 0;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
    for (const family of FAMILIES) {
      const tables = LegacyTables.open(family);
      if (tables !== null) this.#families.set(family, tables);
    }
    this.#digest = this.#read('digest');
    this.#poller = new Worker({
      run: async () => this.#poll(),
      intervalMs: UNUSED_PERIOD_MS,
      onError: rethrow,
    });
    this.#poller.wake(PERIOD_MS);
  }

  /** A hash of `filter` and `raw`, and the size of the source NAT. Reports a change that it is the first to see. */
  digest(): string {
    const before = this.#digest;
    this.#digest = this.#read('digest');
    if (this.#digest !== before) this.#onChange();
    return this.#digest;
  }

  tables(family: Family): readonly LegacyTableInfo[] {
    return this.#families.get(family)?.list() ?? [];
  }

  /** The sizes of the tables `nat`. They are not hashed, which would take too long with thousands of Services. */
  natTables(): readonly LegacyTableInfo[] {
    return FAMILIES.flatMap((family) => this.tables(family)).filter(({ name }) => name === 'nat');
  }

  /** True if there is neither a `filter` nor a `raw` table, in any address family. */
  isUnused(): boolean {
    return this.#families.size > 0 && this.#read('outline').trim() === '';
  }

  close(): void {
    // The task is synchronous, so there is no run to wait for.
    void this.#poller.close();
    for (const tables of this.#families.values()) tables.close();
  }

  #poll(): void {
    const outline = this.#read('outline');
    if (outline.trim() !== '') this.#poller.wake(untilTick(PERIOD_MS, PERIOD_MS));
    this.#polls += 1;
    if (outline !== this.#outline || this.#polls % POLLS_PER_DIGEST === 0) this.digest();
    this.#outline = outline;
  }

  /** The read fails if a table grows meanwhile. A unique text is then returned, so that callers see a change. */
  #read(detail: 'outline' | 'digest'): string {
    try {
      return [...this.#families.values()].map((tables) => tables[detail]()).join('\n');
    } catch {
      return `changing ${++this.#failedReads}`;
    }
  }
}

/** Reads and empties one table's nftables sets of recorded connection attempts (see attempt-record.ts). */

import { type Drop, readRecord, type SetReader } from '../../dataplane/firewall/drivers/read-drops.ts';
import type { ObjectName, TableName } from '../../linux/firewall/nft/nft-description.ts';
import type { NftTables } from '../../linux/firewall/nft/nft-tables.ts';
import { IP_PROTOCOL, PROTOCOL_NAMES } from '../../linux/netlink/conntrack/conntrack.ts';
import { DENIAL_MS, type RecordedAttempt } from './attempt-log.ts';
import { ATTEMPT_RECORD, ATTEMPTS_MAX } from './attempt-record.ts';

/** The longest time for which attempts are only in the kernel, where a power cut loses them. */
export const COLLECT_MS: number = 5 * 60_000;

interface AttemptSet {
  readonly family: 'ip' | 'bridge';
  readonly table: TableName;
  readonly set: ObjectName;
}

export interface AttemptSetsOptions {
  readonly table: TableName;
  readonly families: readonly AttemptSet['family'][];
  readonly tables: Pick<NftTables, 'deleteElements'>;
  readonly system: SetReader;
  /** Called when a set is found full, so that the kernel may have lost attempts. */
  readonly onFull: () => void;
  readonly onError: (error: unknown) => void;
}

export class AttemptSets {
  readonly #options: AttemptSetsOptions;
  readonly #names: readonly AttemptSet[];

  constructor(options: AttemptSetsOptions) {
    const { table, families } = options;
    this.#options = options;
    this.#names = families.flatMap((family) =>
      ATTEMPT_RECORD.sets.map(({ name }) => ({ family, table, set: name })),
    );
  }

  /** The attempts in the kernel's sets. Throws a NetlinkError. */
  read(): readonly RecordedAttempt[] {
    return this.#names.flatMap((name) => this.#read(name)).flatMap(toAttempt);
  }

  /**
   * Removes the attempts from the kernel, and returns them. After an error, the rest stay there. Never
   * rejects.
   */
  async take(): Promise<readonly RecordedAttempt[]> {
    const { tables, onError } = this.#options;
    const attempts: RecordedAttempt[] = [];
    try {
      for (const name of this.#names) {
        const drops = this.#read(name);
        if (drops.length === 0) continue;
        const found = drops.flatMap(toAttempt);
        // Delete only what was read. A flush would also lose newer attempts, such as those of a container that is
        // starting.
        await tables.deleteElements(name.family, name.table, name.set, drops.map(elementOf));
        attempts.push(...found);
      }
    } catch (error) {
      onError(error);
    }
    return attempts;
  }

  #read(name: AttemptSet): readonly Drop[] {
    const drops = readRecord(this.#options.system, name, DENIAL_MS);
    if (drops.length >= ATTEMPTS_MAX) this.#options.onFull();
    return drops;
  }
}

function toAttempt(drop: Drop): readonly RecordedAttempt[] {
  const { src, dst, port, packets, ageSeconds } = drop;
  const protocol = PROTOCOL_NAMES.get(drop.protocol);
  if (protocol === undefined) return [];
  const lastMs = Date.now() - ageSeconds * 1_000;
  return [{ from: src, to: dst, protocol, port: protocol === 'icmp' ? null : port, packets, lastMs }];
}

export function elementOf({ src, dst, protocol, port }: Drop): string {
  return protocol === IP_PROTOCOL.icmp ? `${src} . ${dst}` : `${src} . ${dst} . ${protocol} . ${port}`;
}

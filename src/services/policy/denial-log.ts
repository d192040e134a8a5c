/**
 * This host's denials of the last week. The kernel's sets hold the attempts since the containers last changed.
 * With each change they are attributed to containers, and move into a file.
 */

import { rm } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import type { Denial } from '../../api/applications.ts';
import { DENIALS_MAX } from '../../config/limits.ts';
import { type Drop, readRecord, type SetReader } from '../../dataplane/firewall/drivers/read-drops.ts';
import { readFileBounded, writeFileAtomic } from '../../lib/atomic-file.ts';
import {
  integer,
  list,
  object,
  oneOf,
  type Parsed,
  parseJsonBytes,
  unlessMalformed,
} from '../../lib/strict-json.ts';
import { Worker } from '../../lib/worker.ts';
import type { NftTables } from '../../linux/firewall/nft-tables.ts';
import { IP_PROTOCOL, PROTOCOL_NAMES } from '../../linux/netlink/conntrack.ts';
import type { SetName } from '../../linux/netlink/nftables.ts';
import { ATTEMPT_RECORD, ATTEMPTS_MAX, POLICY_TABLE } from './attempt-record.ts';
import {
  attribute,
  DENIAL_MS,
  type DenialRecord,
  type Departure,
  denialRecord,
  departures,
  describeDenials,
  isFull,
  type RecordedAttempt,
  stillDenied,
  withoutStragglers,
} from './denials.ts';
import { unconfirmedDenial } from './denials-unconfirmed.ts';
import type { PolicyNetwork } from './policy-networks.ts';

export interface DenialReport {
  /** The latest first. */
  readonly denials: readonly Denial[];
  readonly isComplete: boolean;
}

export interface DenialLogOptions {
  readonly path: string;
  readonly tables: Pick<NftTables, 'deleteElements'>;
  readonly system: SetReader;
  readonly onError: (error: unknown) => void;
}

const SETS = (['ip', 'bridge'] as const).flatMap((family) =>
  ATTEMPT_RECORD.sets.map(({ name }) => ({ family, table: POLICY_TABLE, set: name })),
);
const FILE_BYTES_MAX: number = 16 << 20;
const RETRY_MS = 60_000;
const denialFile = object({
  formatVersion: oneOf(1),
  overflowMs: integer(0),
  denials: list(denialRecord, DENIALS_MAX),
});
type DenialFile = Parsed<typeof denialFile>;
const EMPTY: DenialFile = { formatVersion: 1, overflowMs: 0, denials: [] };

export class DenialLog {
  readonly #options: DenialLogOptions;
  /** Reads and writes in the background, so that a stalled disk delays no rule. */
  readonly #store: Worker;
  #records: readonly DenialRecord[] = [];
  /** What the file has; null until it has been read. */
  #stored: DenialFile | null = null;
  /** The Unix time at which a set of the kernel was last found full; 0 if never. */
  #overflowMs = 0;
  #departed: readonly Departure[] = [];
  /** The containers to which the kernel's records refer; null before the first `collect`. */
  #networks: readonly PolicyNetwork[] | null = null;

  constructor(options: DenialLogOptions) {
    this.#options = options;
    this.#store = new Worker({ run: () => this.#save(), retryMs: RETRY_MS, onError: options.onError });
  }

  /** Throws a NetlinkError. */
  report(): DenialReport {
    const networks = this.#networks ?? [];
    const drops = networks.length === 0 ? [] : SETS.flatMap((set) => this.#read(set));
    const nowMs = Date.now();
    const records = stillDenied(this.#recordsWith(drops, networks), networks, nowMs);
    const isComplete = nowMs - this.#overflowMs > DENIAL_MS && !isFull(records);
    const unconfirmed = drops
      .flatMap(toAttempt)
      .flatMap((each) => unconfirmedDenial(each, networks, nowMs) ?? []);
    const denials = [...unconfirmed, ...describeDenials(records, networks, nowMs, this.#departed)];
    denials.sort((a, b) => a.ageSeconds - b.ageSeconds);
    return {
      denials: denials.slice(0, DENIALS_MAX),
      isComplete: isComplete && denials.length <= DENIALS_MAX,
    };
  }

  /** Empties the kernel's sets, whose records refer to `networks` from now on. Never rejects. */
  async collect(networks: readonly PolicyNetwork[]): Promise<void> {
    const before = this.#networks ?? networks;
    const drops: Drop[] = [];
    try {
      for (const name of before.length === 0 ? [] : SETS) {
        const found = this.#read(name);
        if (found.length === 0) continue;
        // A flush would lose what has been recorded since the read, just as a container starts.
        await this.#options.tables.deleteElements(name.family, POLICY_TABLE, name.set, found.map(elementOf));
        drops.push(...found);
      }
    } catch (error) {
      this.#options.onError(error);
    }
    this.#networks = networks;
    const lasting = withoutStragglers(this.#recordsWith(drops, before), this.#departed);
    this.#records = stillDenied(lasting, networks, Date.now());
    this.#departed = departures(this.#departed, before, networks, Date.now());
    if (before.length + networks.length > 0) this.#store.wake();
  }

  async close(): Promise<void> {
    if (this.#networks?.length) {
      await this.collect(this.#networks);
      await this.#store.finish();
    }
    await this.#store.close();
  }

  #read(set: SetName): readonly Drop[] {
    const drops = readRecord(this.#options.system, set, DENIAL_MS);
    if (drops.length >= ATTEMPTS_MAX) this.#overflowMs = Date.now();
    return drops;
  }

  #recordsWith(drops: readonly Drop[], networks: readonly PolicyNetwork[]): readonly DenialRecord[] {
    const nowMs = Date.now();
    const denied = drops
      .flatMap(toAttempt)
      .filter((each) => unconfirmedDenial(each, networks, nowMs) === null);
    return [...this.#records, ...attribute(denied, networks)];
  }

  async #save(): Promise<void> {
    const { path } = this.#options;
    if (this.#stored === null) {
      this.#stored = await readDenials(path);
      this.#records = stillDenied(
        [...this.#records, ...this.#stored.denials],
        this.#networks ?? [],
        Date.now(),
      );
      this.#overflowMs = Math.max(this.#overflowMs, this.#stored.overflowMs);
    }
    if (this.#networks?.length === 0) this.#overflowMs = 0;
    const content = { ...EMPTY, overflowMs: this.#overflowMs, denials: this.#records };
    if (isDeepStrictEqual(content, this.#stored)) return;
    if (isDeepStrictEqual(content, EMPTY)) await rm(path, { force: true });
    else await writeFileAtomic(path, `${JSON.stringify(content)}\n`, { mode: 0o600 });
    this.#stored = content;
  }
}

/** A damaged file counts as empty. */
async function readDenials(path: string): Promise<DenialFile> {
  const bytes = await readFileBounded(path, FILE_BYTES_MAX);
  if (bytes === undefined) return EMPTY;
  return unlessMalformed(() => denialFile(parseJsonBytes(bytes, FILE_BYTES_MAX))) ?? EMPTY;
}

export function toAttempt({
  src,
  dst,
  protocol: number,
  port,
  packets,
  ageSeconds,
}: Drop): readonly RecordedAttempt[] {
  const protocol = PROTOCOL_NAMES.get(number);
  if (protocol === undefined) return [];
  const lastMs = Date.now() - ageSeconds * 1_000;
  return [{ from: src, to: dst, protocol, port: protocol === 'icmp' ? null : port, packets, lastMs }];
}

export function elementOf({ src, dst, protocol, port }: Drop): string {
  return protocol === IP_PROTOCOL.icmp ? `${src} . ${dst}` : `${src} . ${dst} . ${protocol} . ${port}`;
}

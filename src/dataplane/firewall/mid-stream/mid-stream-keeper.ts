/**
 * Resumes the TCP connections that conntrack has lost, as after a flush of the firewall. The rules of
 * rules/common/mid-stream.ts record the packets from the middle of such connections. This class finds each one's client
 * in this host's sockets, and writes a conntrack entry in the client's direction. A permitted connection then goes on
 * with its next retransmission. A forbidden connection may have passed because conntrack mistook its server for the
 * client; once the entry has the right direction, the ordinary rules drop it.
 *
 * The nftables sets that record the packets are polled. Logging the packets would be quicker, but a kernel
 * without nflog would refuse the whole table.
 */
import { setImmediate } from 'node:timers/promises';
import { CpuBudget } from '../../../lib/async/cpu-budget.ts';
import { Worker } from '../../../lib/async/worker.ts';
import { messageOf } from '../../../lib/errors.ts';
import type { Log } from '../../../lib/logging/log.ts';
import { ipFromBytes } from '../../../lib/net/ip.ts';
import type { TableName } from '../../../linux/firewall/nft/nft-description.ts';
import type { NftTables } from '../../../linux/firewall/nft/nft-tables.ts';
import { IP_PROTOCOL, reversed, type Tuple } from '../../../linux/netlink/conntrack/conntrack.ts';
import type { NftablesCounters } from '../../../linux/netlink/firewall/nftables.ts';
import type { System } from '../../../linux/system.ts';
import { MID_STREAM_SECONDS, MID_STREAM_SET, OPENED_SETS } from '../rules/common/mid-stream.ts';
import { type MidStreamPacket, neededEntry, type Side } from './client-evidence.ts';
import type { LocalSockets } from './local-sockets.ts';

interface MidStreamKeeperOptions {
  readonly system: Pick<System, 'openConntrackEditor'>;
  readonly owners: readonly Pick<NftTables, 'setsStartingWith'>[];
  readonly sets: Pick<NftablesCounters, 'readExpiring'>;
  readonly sockets: Pick<LocalSockets, 'read'>;
  readonly log: Pick<Log, 'error'>;
}

type RecordedPacket = Omit<MidStreamPacket, 'opener'>;

const POLL_MS = 1_000;
const RETRY_MS = 5_000;
/** How far each poll overlaps the last one, because the kernel's clock for expiry is coarse. */
const OVERLAP_MS = 50;
/**
 * The timeout of a new entry, which outlasts TCP's longest pause between retransmissions. Its first packet gives it
 * the usual timeout.
 */
const ENTRY_SECONDS = 300;
const POLICY_TABLE: TableName = 'tsflannel-policy';
/** The width of a port in the key of a set, where it takes a whole register. */
const PORT_BYTES = 4;

export class MidStreamKeeper {
  readonly #options: MidStreamKeeperOptions;
  readonly #worker: Worker;
  /** Limits the CPU time for the checks, because a container can send stray segments for as long as it likes. */
  readonly #budget = new CpuBudget({ share: 0.05, burstMs: 500 });
  #checkedUntilMs = Number.NEGATIVE_INFINITY;

  constructor(options: MidStreamKeeperOptions) {
    this.#options = options;
    this.#worker = new Worker({
      run: (signal) => this.#poll(signal),
      intervalMs: POLL_MS,
      retryMs: RETRY_MS,
      onError: (error) =>
        options.log.error(
          'data-plane-failed',
          `Cannot resume the connections that conntrack has lost: ${messageOf(error)}`,
        ),
    });
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  async #poll(signal: AbortSignal): Promise<void> {
    const nowMs = performance.now();
    const isAboutToMissRecords = nowMs - this.#checkedUntilMs > (MID_STREAM_SECONDS * 1_000) / 2;
    if (this.#budget.waitMs > 0 && !isAboutToMissRecords) return;
    const records = this.#newRecords();
    if (records.length > 0) await this.#budget.charge(() => this.#writeEntries(records, signal));
    this.#checkedUntilMs = nowMs - OVERLAP_MS;
  }

  #newRecords(): readonly RecordedPacket[] {
    const { owners, sets } = this.#options;
    const records: RecordedPacket[] = [];
    for (const name of owners.flatMap((owner) => owner.setsStartingWith(MID_STREAM_SET))) {
      for (const { key, expiresMs } of sets.readExpiring(name) ?? []) {
        const recordedAtMs = performance.now() + expiresMs - MID_STREAM_SECONDS * 1_000;
        if (recordedAtMs >= this.#checkedUntilMs)
          records.push({ packet: decodeKey(key), isUnderPolicy: name.table === POLICY_TABLE });
      }
    }
    return records;
  }

  /**
   * The connections that local containers have opened, each identified by `idOf` of a packet from its client.
   */
  #openedConnections(): ReadonlySet<string> {
    const { owners, sets } = this.#options;
    const names = owners.flatMap((owner) => owner.setsStartingWith(OPENED_SETS));
    const records = names.flatMap((name) => sets.readExpiring(name) ?? []);
    return new Set(records.map(({ key }) => idOf(decodeKey(key))));
  }

  async #writeEntries(records: readonly RecordedPacket[], signal: AbortSignal): Promise<void> {
    const opened = this.#openedConnections();
    const packets = records.map(({ packet }) => packet);
    const sockets = await this.#options.sockets.read(packets, signal);
    using conntrack = this.#options.system.openConntrackEditor();
    for (const record of records) {
      const entry = conntrack.find(record.packet);
      const opener = openerOf(record.packet, opened);
      const fromClient = neededEntry({ ...record, opener }, entry, sockets);
      if (fromClient !== null) {
        if (entry !== null) conntrack.delete(entry.original);
        conntrack.createEstablished(fromClient, entry?.timeout ?? ENTRY_SECONDS);
      }
      await setImmediate(undefined, { signal });
    }
  }
}

function openerOf(packet: Tuple, opened: ReadonlySet<string>): Side | null {
  if (opened.has(idOf(packet))) return 'sender';
  return opened.has(idOf(reversed(packet))) ? 'recipient' : null;
}

function idOf({ src, srcPort, dst, dstPort }: Tuple): string {
  return `${src} ${srcPort} ${dst} ${dstPort}`;
}

function decodeKey(key: Buffer): Tuple {
  const portsAt = key.length - 2 * PORT_BYTES;
  return {
    protocol: IP_PROTOCOL.tcp,
    src: ipFromBytes(key, 0, portsAt / 2),
    dst: ipFromBytes(key, portsAt / 2, portsAt),
    srcPort: key.readUInt16BE(portsAt),
    dstPort: key.readUInt16BE(portsAt + PORT_BYTES),
  };
}

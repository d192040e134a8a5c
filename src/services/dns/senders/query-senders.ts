/**
 * Tells which container sent a query that Docker's embedded DNS server has forwarded from the host's namespace, where
 * the source address no longer shows it. Attaches the eBPF program of sender-program.ts to the root cgroup, and reads
 * what it records. systemd's descriptor store keeps the program attached during an agent restart; the next agent
 * inherits the maps and replaces the program.
 */
import { closeSync, existsSync, openSync, readFileSync, statfsSync } from 'node:fs';
import { availableParallelism, release } from 'node:os';
import { join } from 'node:path';
import { EXIT, systemReason, TsflannelError } from '../../../lib/errors.ts';
import { isInUserNamespace, USER_NAMESPACE_ADVICE } from '../../../linux/proc/capabilities.ts';
import * as ebpf from '../../../linux/syscalls/ebpf.ts';
import { descriptorStore } from '../../../linux/systemd/descriptor-store.ts';
import { ContainerCgroups } from './container-cgroups.ts';
import {
  COUNTER,
  KEY,
  LAYOUT,
  lineageOf,
  PERIOD_BITS,
  QUOTA_COUNTERS,
  RECORD,
  SENDERS_MAX,
  senderProgram,
  writeKey,
} from './sender-program.ts';

/**
 * How long a record is used. Docker tries up to three resolvers and waits four seconds for each, so its last attempt
 * comes after eight seconds.
 */
const RECORD_LIFETIME_NS = 10_000_000_000n;
/**
 * How long a record counts as fresh. Query ids have 16 bits: if another container sends 100 queries a second, 1.5 % of
 * ids collide within ten seconds, but only 0.015 % within this time.
 */
const FRESH_NS = 100_000_000n;
/**
 * The period after the agent's start in which fresh records are not preferred, because a query may have been queued
 * while no agent was running.
 */
const CATCH_UP_NS = 4_000_000_000n;
const TABLE_RECORDS = 8192;
/** Each processor keeps up to this many free entries of an LRU map to itself. */
const RECORDS_PER_PROCESSOR = 128;
/** Where cgroup v2 is mounted in the unified and in the hybrid layout. */
const CGROUP_MOUNTS = ['/sys/fs/cgroup', '/sys/fs/cgroup/unified'];
const CGROUP2_SUPER_MAGIC = 0x6367_7270;
const MOUNT_CGROUPS = 'give its container the volume /sys/fs/cgroup:/sys/fs/cgroup:ro';
const STORED_LINK = `dns-senders-${LAYOUT}`;

interface SentQuery {
  /** The id of the container; null for any other sender. */
  readonly sender: string | null;
  readonly sentAt: bigint;
}

export class QuerySenders implements Disposable {
  /** Whether the records go back to before this agent started, without a gap. */
  isInherited: boolean = descriptorStore.has(STORED_LINK);
  readonly #nowNs: () => bigint;
  readonly #caughtUpAtNs: bigint;
  readonly #cgroups: ContainerCgroups;
  /** The maps and the link, by their names in the store. */
  readonly #resources = new Map<string, ebpf.Descriptor>();
  /** The send times of the fresh records that have been matched to a query, and when expired ones are next removed. */
  readonly #matched = new Set<bigint>();
  #sweepAtNs = 0n;
  readonly #key = Buffer.alloc(KEY.bytes);
  readonly #record = Buffer.alloc(RECORD.bytes);
  /** For each table, reads the record of `#key` into `#record`. */
  #lookups: readonly (() => boolean)[];

  /** Starts recording. Throws TsflannelError where the host does not allow it. `nowNs` reads CLOCK_MONOTONIC. */
  constructor(nowNs: () => bigint = process.hrtime.bigint, root = '/') {
    this.#nowNs = nowNs;
    this.#caughtUpAtNs = nowNs() + CATCH_UP_NS;
    try {
      const mount = findCgroupMount(root);
      this.#cgroups = new ContainerCgroups(mount);
      this.#lookups = this.#attach(mount).map((table) => table.preparedLookup(this.#key, this.#record));
    } catch (cause) {
      this.discard();
      throw cause instanceof TsflannelError ? cause : explain(cause);
    }
  }

  /**
   * The ids of the containers that may have sent a query with this id, name and type: usually one. The result is empty,
   * never partial, if one of the senders cannot be identified as a container.
   */
  senderOf(query: Buffer): readonly string[] {
    if (!writeKey(query, this.#key)) return [];
    const now = this.#nowNs();
    // Docker forwards a query at once, so a sender that has just sent it wins over those that used its id earlier.
    const fresh = now < this.#caughtUpAtNs ? [] : this.#takeFresh(now);
    const senders: string[] = [];
    for (const { sender } of fresh.length > 0 ? fresh : this.#records(now, RECORD_LIFETIME_NS)) {
      if (sender === null) return [];
      if (!senders.includes(sender)) senders.push(sender);
    }
    return senders;
  }

  /** The fresh records not yet matched to a query. If there is exactly one, it is marked as matched. */
  #takeFresh(now: bigint): readonly SentQuery[] {
    if (now >= this.#sweepAtNs) {
      for (const sentAt of this.#matched) if (now - sentAt > FRESH_NS) this.#matched.delete(sentAt);
      this.#sweepAtNs = now + FRESH_NS;
    }
    const fresh = this.#records(now, FRESH_NS).filter(({ sentAt }) => !this.#matched.has(sentAt));
    if (fresh.length === 1) for (const { sentAt } of fresh) this.#matched.add(sentAt);
    return fresh;
  }

  #records(now: bigint, ageNsMax: bigint): readonly SentQuery[] {
    const oldest = now > ageNsMax ? now - ageNsMax : 0n;
    const lastPeriod = periodOf(now);
    const records: SentQuery[] = [];
    for (let period = periodOf(oldest); period <= lastPeriod; period++) {
      this.#key.writeUInt32LE(period, KEY.period);
      for (const lookUp of this.#lookups)
        for (let slot = 0; slot <= SENDERS_MAX; slot++) {
          this.#key.writeUInt32LE(slot, KEY.slot);
          if (!lookUp()) break;
          const sentAt = this.#record.readBigUInt64LE(RECORD.sentAt);
          if (sentAt < oldest) continue;
          const sender = slot < SENDERS_MAX ? this.#cgroups.containerOf(lineageOf(this.#record)) : null;
          records.push({ sender, sentAt });
        }
    }
    return records;
  }

  /** Detaches the program, and leaves nothing to the next agent. */
  discard(): void {
    for (const name of this.#resources.keys()) descriptorStore.remove(name);
    this[Symbol.dispose]();
  }

  /** Detaches the program, unless the store keeps it. Every sender is unknown afterwards. Idempotent. */
  [Symbol.dispose](): void {
    this.#lookups = [];
    for (const resource of this.#resources.values()) resource[Symbol.dispose]();
  }

  /** Inherits or creates the maps, attaches the program, and returns the tables of records. */
  #attach(mount: string): readonly ebpf.BpfMap[] {
    const entries = TABLE_RECORDS + RECORDS_PER_PROCESSOR * availableParallelism();
    const table = { type: 'lruHash', keyBytes: KEY.bytes, valueBytes: RECORD.bytes, entries } as const;
    const array = { type: 'array', keyBytes: 4, valueBytes: COUNTER.bytes, entries: QUOTA_COUNTERS } as const;
    const withinQuota = this.#map({ ...table, name: 'tsfl_dns' });
    const overQuota = this.#map({ ...table, name: 'tsfl_dns_busy' });
    const counters = this.#map({ ...array, name: 'tsfl_dns_counts' });
    const code = senderProgram({
      withinQuota: withinQuota.fd,
      overQuota: overQuota.fd,
      counters: counters.fd,
    });
    const cgroup = openSync(mount, 'r');
    try {
      const link = ebpf.attachProgram({ name: 'tsflannel_dns', hook: 'cgroupEgress', code }, cgroup);
      this.#resources.set(STORED_LINK, link);
    } finally {
      closeSync(cgroup);
    }
    for (const [name, { fd }] of this.#resources) descriptorStore.put(name, fd);
    return [withinQuota, overQuota];
  }

  #map(definition: ebpf.MapDefinition): ebpf.BpfMap {
    const name = `${definition.name}-${LAYOUT}`;
    const inherited = descriptorStore.take(name, (fd) => ebpf.isMap(fd, definition));
    const map = new ebpf.BpfMap(definition, inherited);
    this.isInherited &&= inherited !== null;
    this.#resources.set(name, map);
    return map;
  }
}

function periodOf(timeNs: bigint): number {
  return Number(timeNs >> BigInt(PERIOD_BITS));
}

function findCgroupMount(root: string): string {
  const mount = CGROUP_MOUNTS.map((path) => join(root, path)).find(
    (path) => existsSync(path) && statfsSync(path).type === CGROUP2_SUPER_MAGIC,
  );
  if (mount === undefined)
    throw unavailable(
      `cgroup v2 is not mounted at ${CGROUP_MOUNTS.join(' or ')}`,
      `Boot the host with systemd.unified_cgroup_hierarchy=1, or if the agent runs in Docker, ${MOUNT_CGROUPS}.`,
    );
  // Fail if the mount shows only the agent's own cgroup. Every cgroup but the real root has a cgroup.type file. That
  // alone is not enough: a host that is itself a container, as under LXC, also sees only a subtree. But there the agent
  // and the containers are all in cgroups below the mount's root, so its cgroup.procs does not list the agent.
  if (
    existsSync(`${mount}/cgroup.type`) &&
    readFileSync(`${mount}/cgroup.procs`, 'utf8').split('\n').includes(String(process.pid))
  )
    throw unavailable(
      `${mount} shows only the agent's own cgroup`,
      `To expose the host's cgroups, ${MOUNT_CGROUPS}.`,
    );
  return mount;
}

function explain(cause: unknown): TsflannelError {
  // Show only the first line. The rest is the eBPF verifier's log, which stays in the error's cause.
  const [reason = ''] = systemReason(cause).split('\n');
  return unavailable(reason, fixFor(cause), cause);
}

function fixFor(cause: unknown): string {
  if (isInUserNamespace()) return USER_NAMESPACE_ADVICE;
  if (!(cause instanceof ebpf.BpfError)) return 'Let the agent read /sys/fs/cgroup.';
  if (cause.operation === 'attach' && (cause.code === 'EPERM' || cause.code === 'E2BIG'))
    return (
      'Use "bpftool cgroup tree" to find exclusively attached egress programs, then ' +
      'attach them with the "multi" flag or remove them.'
    );
  if (cause.code === 'ENOMEM') return 'Free some memory, or raise the memory limit of the agent.';
  if (cause.code !== 'EPERM')
    return `Use Linux 5.10 or later with CONFIG_CGROUP_BPF, and a security policy that allows bpf(2); this is ${release()}.`;
  const memlock = release().startsWith('5.10.') ? ', and set its locked memory limit to unlimited' : '';
  return `Give the agent CAP_BPF and CAP_NET_ADMIN and allow it bpf(2), as the supplied systemd unit does${memlock}.`;
}

function unavailable(reason: string, fix: string, cause?: unknown): TsflannelError {
  const text = `Cannot identify the containers that send DNS queries: ${reason}.`;
  return TsflannelError.of('dns-senders-unavailable', EXIT.failed, text, fix, { cause });
}

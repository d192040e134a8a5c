/**
 * Reads a small conntrack table again and again. For a dump the kernel walks all its hash buckets, which takes up to 10 ms
 * even if they are empty. So between dumps, only the entries that have had an event or still await a reply are looked up.
 *
 * The other entries are taken to be idle until the next dump, which also finds those that ended without an event.
 */
import type { Sysctls } from '../../proc/sysctl.ts';
import { NetlinkError } from '../errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { parseMessages } from '../structs.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  entryKey,
  lookupRequest,
  NFNLGRP_CONNTRACK_DESTROY,
  NFNLGRP_CONNTRACK_NEW,
} from './conntrack.ts';
import { lookUpEntry, scanMessages } from './conntrack-table.ts';

export const DUMP_EVERY_MS = 10_000;
/**
 * The most entries that are mirrored. A larger table is always dumped, so that the connections of a busy host
 * do not pay for events.
 */
export const MIRRORED_MAX = 2_048;
/** The most lookups in one scan. More cost as much as a dump. */
export const LOOKUPS_MAX = 128;

type Visit = (entry: ConntrackEntry) => void;

export class ConntrackMirror implements Disposable {
  readonly #sysctls: Pick<Sysctls, 'read'>;
  /** The mirrored entries, by `entryKey`, each with the time at which it was read. */
  readonly #entries = new Map<string, { readonly entry: ConntrackEntry; readonly atMs: number }>();
  /**
   * The socket that queues the conntrack events since the last update of `#entries`, without waking this process.
   * Null while nothing is mirrored.
   */
  #events: NetlinkSocket | null = null;
  #dumpedAtMs = 0;
  #wasSmall = false;

  constructor(sysctls: Pick<Sysctls, 'read'>) {
    this.#sysctls = sysctls;
  }

  /** Like `scanConntrack`. Calls must not overlap. */
  async scan(visit: Visit, entriesMax: number, signal: AbortSignal): Promise<boolean> {
    try {
      const keys = this.#outdatedKeys();
      if (keys === null || !this.#lookUp(keys)) return await this.#dump(visit, entriesMax, signal);
      const nowMs = performance.now();
      for (const { entry, atMs } of this.#entries.values()) visit(aged(entry, nowMs - atMs));
      return true;
    } catch (error) {
      this.#forget();
      throw error;
    }
  }

  [Symbol.dispose](): void {
    this.#forget();
  }

  /** The keys of the entries that must be looked up again; null if a dump is needed. */
  #outdatedKeys(): ReadonlySet<string> | null {
    if (this.#events === null || performance.now() - this.#dumpedAtMs >= DUMP_EVERY_MS) return null;
    const keys = new Set<string>();
    for (const [key, { entry }] of this.#entries)
      if ((entry.status & CT_STATUS.seenReply) === 0) keys.add(key);
    for (let count = keys.size; count <= LOOKUPS_MAX; count++) {
      const datagram = this.#events.receive('read conntrack events');
      if (datagram === 'again') return keys;
      if (datagram === 'overflow') break;
      for (const { data } of parseMessages(datagram)) keys.add(entryKey(data, 0, data.length));
    }
    return null;
  }

  /**
   * Refreshes these entries. Returns false if the kernel rejects a lookup, as it may for an unusual protocol.
   */
  #lookUp(keys: ReadonlySet<string>): boolean {
    if (keys.size === 0) return true;
    const socket = new NetlinkSocket(NETLINK_NETFILTER);
    try {
      for (const key of keys) {
        const entry = lookUpEntry(socket, lookupRequest(key));
        if (entry === null) this.#entries.delete(key);
        else this.#entries.set(key, { entry, atMs: performance.now() });
      }
      return true;
    } catch (error) {
      if (error instanceof NetlinkError) return false;
      throw error;
    } finally {
      socket.close();
    }
  }

  async #dump(visit: Visit, entriesMax: number, signal: AbortSignal): Promise<boolean> {
    this.#forget();
    // Subscribes first, so that no change during the dump is missed.
    if (this.#wasSmall) this.#events = new NetlinkSocket(NETLINK_NETFILTER, subscribe);
    this.#dumpedAtMs = performance.now();

    let count = 0;
    const isComplete = await scanMessages(
      (entry, data, start, end) => {
        count++;
        if (this.#events !== null && count <= MIRRORED_MAX)
          this.#entries.set(entryKey(data, start, end), { entry, atMs: this.#dumpedAtMs });
        visit(entry);
      },
      entriesMax,
      signal,
    );

    this.#wasSmall = isComplete && count <= MIRRORED_MAX;
    const hasEvents = Number(await this.#sysctls.read('net/netfilter/nf_conntrack_events')) > 0;
    if (!this.#wasSmall || !hasEvents) this.#forget();
    return isComplete;
  }

  #forget(): void {
    this.#events?.close();
    this.#events = null;
    this.#entries.clear();
  }
}

function aged(entry: ConntrackEntry, elapsedMs: number): ConntrackEntry {
  const { timeout } = entry;
  return timeout === null
    ? entry
    : { ...entry, timeout: Math.max(0, timeout - Math.round(elapsedMs / 1_000)) };
}

function subscribe(socket: NetlinkSocket): void {
  socket.join([NFNLGRP_CONNTRACK_NEW, NFNLGRP_CONNTRACK_DESTROY]);
}

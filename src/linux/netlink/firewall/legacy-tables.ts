/**
 * Tells whether the tables of iptables-legacy have changed, for which the kernel has no event. It reads them with
 * getsockopt, which starts no process and creates no missing table. It compares rules without interpreting them, and
 * ignores counters.
 */
import { createHash } from 'node:crypto';
import { closeSync, openSync, readSync } from 'node:fs';
import type { Family } from '../../../lib/net/ip.ts';
import * as libc from '../../syscalls/libc.ts';
import { ADDRESS_FAMILY, IPPROTO_RAW, Socket } from '../../syscalls/socket.ts';
import { errnoError } from '../errors.ts';
import { readU16, readU32, writeU32 } from '../structs.ts';

/** IPT_SO_GET_INFO and IPT_SO_GET_ENTRIES; ip6tables uses the same numbers. */
const GET_INFO = 64;
const GET_ENTRIES = 65;
const NAME_BYTES = 32;
const INFO_BYTES = 84;
const INFO_SIZE_OFFSET = 80;
/** Where GET_INFO has the offsets of the first rule and of the policy of each hook's chain. */
const INFO_STARTS_OFFSET = 36;
const INFO_POLICIES_OFFSET = 56;
const HOOKS = [0, 1, 2, 3, 4] as const;
const POSTROUTING = 4;
/** The length of the header before the rules in a GET_ENTRIES buffer: table name, size and padding. */
const ENTRIES_HEADER_BYTES = 40;
const COUNTERS_BYTES = 16;
/** The largest table that is read whole, a hundred thousand rules. A larger one is compared by its size alone. */
const ENTRIES_BYTES_MAX: number = 32 << 20;
const NAMES_BYTES_MAX = 4_096;

/**
 * For each address family: the socket option level, the file that lists the tables, and where a rule stores its
 * `target_offset` and its counters. Those positions differ because a rule begins with IP addresses.
 */
const FAMILIES = {
  4: { level: 0, names: '/proc/net/ip_tables_names', offsets: 88, counters: 96 },
  6: { level: 41, names: '/proc/net/ip6_tables_names', offsets: 140, counters: 152 },
} as const;

export interface LegacyTableInfo {
  readonly name: string;
  readonly bytes: number;
  /** The size of each built-in chain. */
  readonly hookBytes: readonly number[];
}

/** Whether this is the `nat` table and its POSTROUTING chain has rules, which may do source NAT. */
export function hasPostroutingRules({ name, hookBytes }: LegacyTableInfo): boolean {
  return name === 'nat' && hookBytes[POSTROUTING] !== 0;
}

export class LegacyTables {
  readonly #family: (typeof FAMILIES)[Family];
  readonly #socket: Socket;
  #names: number | null = null;

  private constructor(family: Family, socket: Socket) {
    this.#family = FAMILIES[family];
    this.#socket = socket;
    this.#openNames();
  }

  /** Opens a socket in the network namespace of the calling thread. Null if the kernel does not support the family. */
  static open(family: Family): LegacyTables | null {
    const socket = Socket.open(ADDRESS_FAMILY[family], IPPROTO_RAW);
    return socket && new LegacyTables(family, socket);
  }

  /** A cheap fingerprint of the tables, which changes with the number and sizes of rules. Throws a NetlinkError. */
  outline(): string {
    return this.#tables()
      .map((name) => this.#ask(GET_INFO, name, INFO_BYTES).toString('latin1'))
      .join('');
  }

  /**
   * A hash of the tables, which changes whenever any rule does. kube-proxy keeps rewriting `nat`, so of that
   * table only the size of POSTROUTING counts. Throws a NetlinkError.
   */
  digest(): string {
    const hashes = this.#tables().map((name) => `${name} ${this.#digestOf(name)}`);
    const nat = this.list().filter(hasPostroutingRules);
    return [...hashes, ...nat.map(({ hookBytes }) => `nat ${hookBytes[POSTROUTING]}`)].join('\n');
  }

  /** All tables that exist. Throws a NetlinkError. */
  list(): readonly LegacyTableInfo[] {
    return this.#allTables().map((name) => {
      const info = this.#ask(GET_INFO, name, INFO_BYTES);
      const field = (offset: number, index = 0): number => readU32.call(info, offset + 4 * index);
      const hookBytes = HOOKS.map(
        (hook) => field(INFO_POLICIES_OFFSET, hook) - field(INFO_STARTS_OFFSET, hook),
      );
      return { name, bytes: field(INFO_SIZE_OFFSET), hookBytes };
    });
  }

  close(): void {
    this.#socket.close();
    if (this.#names !== null) closeSync(this.#names);
  }

  /**
   * Opens the file in /proc that lists the tables; it exists once iptables-legacy has been used. The open file keeps
   * referring to the network namespace in which it was opened.
   */
  #openNames(): void {
    try {
      this.#names = openSync(this.#family.names, 'r');
    } catch {
      this.#names = null;
    }
  }

  #tables(): readonly string[] {
    return this.#allTables().filter((name) => name === 'filter' || name === 'raw');
  }

  #allTables(): readonly string[] {
    if (this.#names === null) this.#openNames();
    if (this.#names === null) return [];
    const bytes = Buffer.alloc(NAMES_BYTES_MAX);
    const length = readSync(this.#names, bytes, 0, bytes.length, 0);
    return bytes
      .toString('latin1', 0, length)
      .split('\n')
      .filter((name) => name !== '')
      .sort();
  }

  #digestOf(name: string): string {
    const info = this.#ask(GET_INFO, name, INFO_BYTES);
    const size = readU32.call(info, INFO_SIZE_OFFSET);
    const hash = createHash('sha1').update(info);
    if (size > ENTRIES_BYTES_MAX) return hash.digest('hex');
    const entries = this.#ask(GET_ENTRIES, name, ENTRIES_HEADER_BYTES + size, size);
    clearCounters(entries, this.#family);
    return hash.update(entries).digest('hex');
  }

  #ask(option: number, name: string, bytes: number, size = 0): Buffer {
    const value = Buffer.alloc(bytes);
    value.write(name, 'latin1');
    if (size > 0) writeU32.call(value, size, NAME_BYTES);
    if (libc.getsockopt(this.#socket.fd, this.#family.level, option, value, [bytes]) < 0)
      throw errnoError(libc.errno(), `read the table ${name}`);
    return value;
  }
}

function clearCounters(entries: Buffer, { offsets, counters }: (typeof FAMILIES)[Family]): void {
  for (let at = ENTRIES_HEADER_BYTES; at + counters + COUNTERS_BYTES <= entries.length;) {
    entries.fill(0, at + counters, at + counters + COUNTERS_BYTES);
    const next = readU16.call(entries, at + offsets + 2);
    if (next === 0) return;
    at += next;
  }
}

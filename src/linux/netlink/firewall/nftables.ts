/**
 * Reads the state of nftables without starting `nft`: the generation of the rules, which tables exist, and the sizes and packet
 * counters of sets. It reads no rules. Sockets are opened in the network namespace of the calling thread.
 */
import { constants } from 'node:os';
import { type Family, type Ip, ipFromBytes } from '../../../lib/net/ip.ts';
import { ADDRESS_FAMILY } from '../../syscalls/socket.ts';
import {
  attributeEnd,
  attributes,
  attributeType,
  decodeError,
  doneErrno,
  type MessageWriter,
} from '../codec.ts';
import { NFGENMSG_BYTES, NLM_F, NLMSG } from '../constants.ts';
import { malformed } from '../errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align, parseMessages } from '../structs.ts';

/** The nftables message types (NFT_MSG_*). Their high byte is the number of the nftables subsystem, 10. */
export const NFT_MSG = {
  newTable: 0xa00,
  getTable: 0xa01,
  delTable: 0xa02,
  newChain: 0xa03,
  delChain: 0xa05,
  newRule: 0xa06,
  getRule: 0xa07,
  delRule: 0xa08,
  getSet: 0xa0a,
  newSetElem: 0xa0c,
  getSetElem: 0xa0d,
  delSetElem: 0xa0e,
  newGen: 0xa0f,
  getGen: 0xa10,
} as const;
export const NFPROTO = { ...ADDRESS_FAMILY, inet: 1, ip: 2, arp: 3, netdev: 5, bridge: 7, ip6: 10 } as const;
const NFTA_GEN_ID = 1;
const NFTA_TABLE = { name: 1, use: 3, handle: 4 } as const;
const NFTA_SET = { table: 1, name: 2, flags: 3 } as const;
const NFT_SET = { anonymous: 0x1, interval: 0x4 } as const;
const NFTA_SET_ELEM_LIST = { table: 1, set: 2, elements: 3 } as const;
const NFTA_SET_ELEM = { key: 1, expiration: 5, expression: 7 } as const;
const NFTA_DATA_VALUE = 1;
const KEY: readonly number[] = [NFTA_SET_ELEM.key, NFTA_DATA_VALUE];
const NFTA_EXPR_DATA = 2;
const NFTA_COUNTER = { bytes: 1, packets: 2 } as const;
type CounterUnit = keyof typeof NFTA_COUNTER;
const ATTRIBUTE_HEADER_BYTES = 4;
const ASK_STATE = 'query the ruleset generation';
const LIST_TABLES = 'list the nftables tables';
const SIZE_RANGES = 'measure the sets of ranges';
const READ_COUNTERS = 'read the counters of a set';

export interface TableInfo {
  /** A value of `NFPROTO`. */
  readonly family: number;
  readonly name: string;
  /** The kernel's id for the table. A table that is created again gets a new one. */
  readonly handle: number;
  /** The number of its chains, sets and other objects. */
  readonly objects: number;
}

export function textOf(attribute: Buffer | undefined): string {
  return attribute?.toString().slice(0, -1) ?? '';
}

function decodeTable(data: Buffer): TableInfo {
  const found = attributes(data, NFGENMSG_BYTES);
  return {
    family: data.readUInt8(),
    name: textOf(found.get(NFTA_TABLE.name)),
    handle: Number(found.get(NFTA_TABLE.handle)?.readBigUInt64BE() ?? 0),
    objects: found.get(NFTA_TABLE.use)?.readUInt32BE() ?? 0,
  };
}

/**
 * Reads the generation of the nftables ruleset: a number that the kernel raises with every transaction,
 * including those of iptables-nft. Methods throw a NetlinkError.
 */
export class NftablesGeneration {
  readonly #requests = new NetlinkSocket(NETLINK_NETFILTER);

  read(): number {
    const write = (writer: MessageWriter): void => writer.zeros(NFGENMSG_BYTES);
    const [answer] = this.#requests.ask({ type: NFT_MSG.getGen, flags: 0, write }, ASK_STATE);
    const id =
      answer?.type === NFT_MSG.newGen ? attributes(answer.data, NFGENMSG_BYTES).get(NFTA_GEN_ID) : null;
    if (id?.length !== 4) throw malformed(ASK_STATE, 'no generation');
    return id.readUInt32BE();
  }

  /** True if the kernel says that it has no such table. */
  lacksTable(family: keyof typeof NFPROTO, name: string): boolean {
    const write = (writer: MessageWriter): void => {
      writer.u8x4(NFPROTO[family], 0, 0, 0);
      writer.attributeText(NFTA_TABLE.name, name);
    };
    const [answer] = this.#requests.ask({ type: NFT_MSG.getTable, flags: 0, write }, ASK_STATE);
    return answer?.type === NLMSG.error && decodeError(answer).errno === constants.errno.ENOENT;
  }

  /** True if the kernel has listed the set, and it is empty. */
  isEmptySet(name: SetName): boolean {
    let elements = 0;
    try {
      return visitElements(this.#requests, name, () => elements++) && elements === 0;
    } catch {
      this.#requests.discard();
      return false;
    }
  }

  /** The tables of all families. This avoids `nft list tables`, which in version 1.0 also fetches every set element. */
  tables(): readonly TableInfo[] {
    const write = (writer: MessageWriter): void => writer.zeros(NFGENMSG_BYTES);
    try {
      return Array.from(dump(this.#requests, NFT_MSG.getTable, write, LIST_TABLES), decodeTable);
    } catch (error) {
      this.#requests.discard();
      throw error;
    }
  }

  close(): void {
    this.#requests.close();
  }
}

/**
 * Yields the payload of each message of a dump. A buffer is valid only until the next is yielded. Throws a
 * NetlinkError.
 */
export function* dump(
  socket: NetlinkSocket,
  request: number,
  write: (writer: MessageWriter) => void,
  op: string,
): Iterable<Buffer> {
  let messages = socket.ask({ type: request, flags: NLM_F.dump, write }, op);
  for (; ; messages = parseMessages(socket.receiveAnswer(op)))
    for (const { type, data } of messages) {
      if (type === NLMSG.done) return;
      if (type === NLMSG.error) throw malformed(op, 'an error');
      yield data;
    }
}

/**
 * The dump size above which sets count as holding many ranges. It equals about 2,000 ranges, and fetching that
 * many takes nft as long as its own startup.
 */
const FEW_RANGES_BYTES_MAX = 80_000;

/** Finds out whether named sets hold many ranges, without reading them all. Once true, the result stays true. */
export class ManyRanges {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);
  #isFound = false;

  existIn(tables: readonly TableInfo[]): boolean {
    try {
      this.#isFound ||= this.#search(tables);
    } catch {
      // A table or set has just gone.
      this.#socket.discard();
    }
    return this.#isFound;
  }

  close(): void {
    this.#socket.close();
  }

  /**
   * Whether the sets of ranges exceed the limit. If so, the dump is left unfinished, and the socket can serve
   * no further dump.
   */
  #search(tables: readonly TableInfo[]): boolean {
    let bytes = 0;
    for (const table of tables)
      for (const set of this.#rangeSets(table))
        for (const elements of this.#dump(NFT_MSG.getSetElem, table, set)) {
          bytes += elements.length;
          if (bytes > FEW_RANGES_BYTES_MAX) return true;
        }
    return false;
  }

  #rangeSets(table: TableInfo): readonly string[] {
    const names: string[] = [];
    for (const data of this.#dump(NFT_MSG.getSet, table)) {
      const found = attributes(data, NFGENMSG_BYTES);
      const flags = found.get(NFTA_SET.flags)?.readUInt32BE() ?? 0;
      if ((flags & (NFT_SET.anonymous | NFT_SET.interval)) === NFT_SET.interval)
        names.push(textOf(found.get(NFTA_SET.name)));
    }
    return names;
  }

  #dump(request: number, { family, name }: TableInfo, set?: string): Iterable<Buffer> {
    const write = (writer: MessageWriter): void => {
      writer.u8x4(family, 0, 0, 0);
      writer.attributeText(NFTA_SET.table, name);
      if (set !== undefined) writer.attributeText(NFTA_SET_ELEM_LIST.set, set);
    };
    return dump(this.#socket, request, write, SIZE_RANGES);
  }
}

/**
 * Reads the packet counters of an nftables set of addresses; the dump has 25 kB for 500 elements. An unreadable element
 * is left out, which does no harm: the counters only decide how often paths are probed.
 */
export class NftablesCounters {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);

  /** Opens the netlink socket. Throws a NetlinkError. */
  static open(): NftablesCounters {
    return new NftablesCounters();
  }

  /** The count of each element; null if there is no such set, or the kernel gives no usable answer. */
  read(
    family: Family,
    table: string,
    set: string,
    unit: CounterUnit = 'packets',
  ): ReadonlyMap<Ip, bigint> | null {
    const found = new Map<Ip, bigint>();
    try {
      const exists = visitElements(this.#socket, { family, table, set }, (elements, at) => {
        const [key, count] = [nested(elements, at, KEY), counterOf(elements, at, unit)];
        if ((key?.length === 4 || key?.length === 16) && count !== null) found.set(ipFromBytes(key), count);
      });
      return exists ? found : null;
    } catch {
      this.#socket.discard();
      return null;
    }
  }

  /** The elements of a set with their timeouts, infinite for none; null if there is no such set. Throws a NetlinkError. */
  readExpiring(name: SetName): readonly ExpiringElement[] | null {
    const found: ExpiringElement[] = [];
    try {
      const exists = visitElements(this.#socket, name, (elements, at) => {
        const key = nested(elements, at, KEY);
        const expiry = nested(elements, at, [NFTA_SET_ELEM.expiration]);
        if (key === undefined) return;
        const expiresMs = expiry?.length === 8 ? Number(expiry.readBigUInt64BE()) : Number.POSITIVE_INFINITY;
        const packets = Number(counterOf(elements, at, 'packets') ?? 1);
        found.push({ key: Buffer.from(key), packets, expiresMs });
      });
      return exists ? found : null;
    } catch (error) {
      this.#socket.discard();
      throw error;
    }
  }

  close(): void {
    this.#socket.close();
  }
}

export interface SetName {
  readonly family: keyof typeof NFPROTO;
  readonly table: string;
  readonly set: string;
}

export interface ExpiringElement {
  readonly key: Buffer;
  readonly packets: number;
  readonly expiresMs: number;
}

/** `readExpiring` over a socket of its own. */
export function readExpiringElements(name: SetName): readonly ExpiringElement[] | null {
  const reader = NftablesCounters.open();
  try {
    return reader.readExpiring(name);
  } finally {
    reader.close();
  }
}

/** Calls `visit` with the buffer and offset of each element of a set. Returns false if the kernel has no such set, or fails. */
function visitElements(
  socket: NetlinkSocket,
  { family, table, set }: SetName,
  visit: (elements: Buffer, at: number) => void,
): boolean {
  const write = (writer: MessageWriter): void => {
    writer.u8x4(NFPROTO[family], 0, 0, 0);
    writer.attributeText(NFTA_SET_ELEM_LIST.table, table);
    writer.attributeText(NFTA_SET_ELEM_LIST.set, set);
  };
  let messages = socket.ask({ type: NFT_MSG.getSetElem, flags: NLM_F.dump, write }, READ_COUNTERS);
  for (; ; messages = parseMessages(socket.receiveAnswer(READ_COUNTERS)))
    for (const { type, data } of messages) {
      if (type !== NFT_MSG.newSetElem) return type === NLMSG.done && doneErrno({ data }) === 0;
      const elements = attributes(data, NFGENMSG_BYTES).get(NFTA_SET_ELEM_LIST.elements) ?? Buffer.alloc(0);
      for (let at = 0; at < elements.length; at = align(attributeEnd(elements, at))) visit(elements, at);
    }
}

function counterOf(elements: Buffer, at: number, unit: CounterUnit): bigint | null {
  const count = nested(elements, at, [NFTA_SET_ELEM.expression, NFTA_EXPR_DATA, NFTA_COUNTER[unit]]);
  return count?.length === 8 ? count.readBigUInt64BE() : null;
}

/**
 * The value of a nested attribute, found by following `types` from the attribute at `start`. It builds no maps, because it
 * runs for every peer each second.
 */
export function nested(data: Buffer, start: number, types: readonly number[]): Buffer | undefined {
  let at = start;
  for (const type of types) {
    const end = attributeEnd(data, at);
    at += ATTRIBUTE_HEADER_BYTES;
    while (at < end && attributeType(data, at) !== type) at = align(attributeEnd(data, at));
    if (at >= end) return undefined;
  }
  return data.subarray(at + ATTRIBUTE_HEADER_BYTES, attributeEnd(data, at));
}

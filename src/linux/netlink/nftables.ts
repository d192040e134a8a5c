/**
 * Reads the state of nftables without starting `nft`: the generation of the rules, which tables exist, and the packet
 * counters of a set. It reads no rules. Sockets are opened in the network namespace of the calling thread.
 */
import { constants } from 'node:os';
import { type Family, type Ip, ipFromBytes } from '../../lib/net/ip.ts';
import { ADDRESS_FAMILY } from '../syscalls/socket.ts';
import { attributeEnd, attributes, attributeType, decodeError, type MessageWriter } from './codec.ts';
import { NFGENMSG_BYTES, NLM_F, NLMSG } from './constants.ts';
import { malformed } from './errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from './socket.ts';
import { align, parseMessages } from './structs.ts';

/** The nftables message types (NFT_MSG_*). Their high byte is the number of the nftables subsystem, 10. */
export const NFT_MSG = {
  newTable: 0xa00,
  getTable: 0xa01,
  newSetElem: 0xa0c,
  getSetElem: 0xa0d,
  newGen: 0xa0f,
  getGen: 0xa10,
} as const;
export const NFPROTO = { ...ADDRESS_FAMILY, inet: 1, ip: 2, arp: 3, netdev: 5, bridge: 7, ip6: 10 } as const;
const NFTA_GEN_ID = 1;
const NFTA_TABLE_NAME = 1;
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
const READ_COUNTERS = 'read the counters of a set';

export interface TableId {
  /** A value of `NFPROTO`. */
  readonly family: number;
  readonly name: string;
}

/** The table that a message is about. Every kind of object names its table in the same attribute. */
export function tableIdOf(data: Buffer): TableId {
  const name = attributes(data, NFGENMSG_BYTES).get(NFTA_TABLE_NAME)?.toString().slice(0, -1) ?? '';
  return { family: data.readUInt8(), name };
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
      writer.attributeText(NFTA_TABLE_NAME, name);
    };
    const [answer] = this.#requests.ask({ type: NFT_MSG.getTable, flags: 0, write }, ASK_STATE);
    return answer?.type === NLMSG.error && decodeError(answer).errno === constants.errno.ENOENT;
  }

  /** The tables of all families. `nft list tables` of version 1.0 fetches every element of every set as well. */
  tables(): readonly TableId[] {
    const write = (writer: MessageWriter): void => writer.zeros(NFGENMSG_BYTES);
    const found: TableId[] = [];
    try {
      let messages = this.#requests.ask({ type: NFT_MSG.getTable, flags: NLM_F.dump, write }, LIST_TABLES);
      for (; ; messages = parseMessages(this.#requests.receiveAnswer(LIST_TABLES)))
        for (const { type, data } of messages) {
          if (type === NLMSG.done) return found;
          if (type !== NFT_MSG.newTable) throw malformed(LIST_TABLES, 'not a table');
          found.push(tableIdOf(data));
        }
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

  /** The elements of a set with timeouts; null if there is no such set. Throws a NetlinkError. */
  readExpiring(name: SetName): readonly ExpiringElement[] | null {
    const found: ExpiringElement[] = [];
    try {
      const exists = visitElements(this.#socket, name, (elements, at) => {
        const key = nested(elements, at, KEY);
        const expiry = nested(elements, at, [NFTA_SET_ELEM.expiration]);
        if (key === undefined || expiry?.length !== 8) return;
        const packets = Number(counterOf(elements, at, 'packets') ?? 1);
        found.push({ key: Buffer.from(key), packets, expiresMs: Number(expiry.readBigUInt64BE()) });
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

/** Calls `visit` with the place of each element of a set. Returns false if the kernel has no such set. */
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
      if (type !== NFT_MSG.newSetElem) return type === NLMSG.done;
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
function nested(data: Buffer, start: number, types: readonly number[]): Buffer | undefined {
  let at = start;
  for (const type of types) {
    const end = attributeEnd(data, at);
    at += ATTRIBUTE_HEADER_BYTES;
    while (at < end && attributeType(data, at) !== type) at = align(attributeEnd(data, at));
    if (at >= end) return undefined;
  }
  return data.subarray(at + ATTRIBUTE_HEADER_BYTES, attributeEnd(data, at));
}

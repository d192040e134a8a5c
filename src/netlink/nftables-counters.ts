/**
 * Reads the packet counters of an nftables set whose elements are addresses, 25 kB for 500 elements. An element that
 * cannot be read is left out: the counters only decide how often paths are probed.
 */
import { align, parseMessages } from 'netlink/dist/structs.js';
import { type Family, type Ip, ipFromBytes } from '../net/ip.ts';
import { attributeEnd, attributes, attributeType, MessageWriter } from './codec.ts';
import { NLM_F, NLMSG } from './constants.ts';
import { NetlinkError } from './errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from './socket.ts';

const NFT_MSG_NEWSETELEM = (10 << 8) | 12;
const NFT_MSG_GETSETELEM = (10 << 8) | 13;
/** The length of nfgenmsg: family, version, resource id. */
const NFGENMSG_BYTES = 4;
const NFPROTO = { 4: 2, 6: 10, netdev: 5 } as const;
const NFTA_SET_ELEM_LIST = { table: 1, set: 2, elements: 3 } as const;
const NFTA_SET_ELEM = { key: 1, expression: 7 } as const;
const NFTA_DATA_VALUE = 1;
const NFTA_EXPR_DATA = 2;
const NFTA_COUNTER_PACKETS = 2;
const ATTRIBUTE_HEADER_BYTES = 4;
const OP = 'read the counters of a set';

export class NftablesCounters {
  readonly #socket: NetlinkSocket;
  readonly #writer = new MessageWriter();
  #seq = 0;

  private constructor(socket: NetlinkSocket) {
    this.#socket = socket;
  }

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(): NftablesCounters {
    return new NftablesCounters(NetlinkSocket.open(NETLINK_NETFILTER));
  }

  /** The number of packets for each element; null if there is no such set, or the kernel gives no usable answer. */
  read(family: Family | 'netdev', table: string, set: string): ReadonlyMap<Ip, bigint> | null {
    try {
      return this.#read(family, table, set);
    } catch {
      this.#drain();
      return null;
    }
  }

  close(): void {
    this.#socket.close();
  }

  #read(family: Family | 'netdev', table: string, set: string): ReadonlyMap<Ip, bigint> | null {
    this.#writer.clear();
    this.#seq = (this.#seq + 1) >>> 0;
    this.#writer.begin(NFT_MSG_GETSETELEM, NLM_F.request | NLM_F.dump, this.#seq);
    this.#writer.u8x4(NFPROTO[family], 0, 0, 0);
    this.#writer.attributeText(NFTA_SET_ELEM_LIST.table, table);
    this.#writer.attributeText(NFTA_SET_ELEM_LIST.set, set);
    this.#writer.end();
    this.#socket.send(this.#writer.bytes(), OP);
    const found = new Map<Ip, bigint>();
    for (;;) {
      const datagram = this.#socket.receive(OP);
      if (!(datagram instanceof Buffer)) throw new NetlinkError('EBADMSG', OP, 'the kernel gave no answer');
      for (const { type, seq, data } of parseMessages(datagram)) {
        if (seq !== this.#seq) continue;
        if (type === NLMSG.error) return null;
        if (type === NLMSG.done) return found;
        if (type === NFT_MSG_NEWSETELEM) readElements(data, found);
      }
    }
  }

  /** Discards the rest of an answer that could not be read. */
  #drain(): void {
    try {
      while (this.#socket.receive(OP) !== 'again');
    } catch {
      // The next request meets the same error.
    }
  }
}

function readElements(data: Buffer, found: Map<Ip, bigint>): void {
  const elements = attributes(data, NFGENMSG_BYTES).get(NFTA_SET_ELEM_LIST.elements);
  if (elements === undefined) return;
  for (let at = 0; at < elements.length; at = align(attributeEnd(elements, at))) {
    const key = nested(elements, at, [NFTA_SET_ELEM.key, NFTA_DATA_VALUE]);
    const packets = nested(elements, at, [NFTA_SET_ELEM.expression, NFTA_EXPR_DATA, NFTA_COUNTER_PACKETS]);
    if ((key?.length === 4 || key?.length === 16) && packets?.length === 8)
      found.set(ipFromBytes(key), packets.readBigUInt64BE());
  }
}

/** The value that these types lead to from the attribute at `start`. Makes no maps: all peers pass here every second. */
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

/**
 * Tells what each nftables transaction has touched, including those of iptables-nft. The kernel sends one event for each
 * changed object, and then one that ends the transaction.
 */
import { crc32 } from 'node:zlib';
import { attributeEnd, attributeType } from '../codec.ts';
import { NFGENMSG_BYTES } from '../constants.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align, HEADER_LENGTH, readU16, readU32 } from '../structs.ts';
import { NFT_MSG } from './nftables.ts';

const NFNLGRP_NFTABLES = 7;
/** Offsets in a message. */
const AT = { type: 4, family: HEADER_LENGTH, attributes: HEADER_LENGTH + NFGENMSG_BYTES } as const;
/** The attribute with the table's name, which is the same for every kind of object. */
const NFTA_TABLE = 1;
const NFTA_RULE_CHAIN = 2;
const NFTA_RULE_EXPRESSIONS = 4;
const NFTA_CHAIN_NAME = 3;
/**
 * The offset of an expression's name, after two attribute headers. Only four bytes of it are compared,
 * because no other name begins like `counter`.
 */
const EXPRESSION_NAME_AT = 8;
const COUNTER = Buffer.from('counter').readInt32LE();
const CHAIN_ATTRIBUTES: ReadonlyMap<number, number> = new Map([
  [NFT_MSG.newChain, NFTA_CHAIN_NAME],
  [NFT_MSG.delChain, NFTA_CHAIN_NAME],
  [NFT_MSG.newRule, NFTA_RULE_CHAIN],
  [NFT_MSG.delRule, NFTA_RULE_CHAIN],
]);
/**
 * Room for one sync of kube-proxy, which rewrites a rule for each of tens of thousands of Services. After an overflow, all rules
 * have to be read again. Memory is used only while events wait.
 */
const BUFFER_BYTES = 32 << 20;

export interface NftablesEvent {
  /** A value of `NFT_MSG`. */
  readonly type: number;
  /** A value of `NFPROTO`. */
  readonly family: number;
  readonly table: string;
  /** The chain's name; empty unless the object is a chain or a rule. */
  readonly chain: string;
  /** A hash of what a rule matches and does; null for other objects. */
  readonly ruleHash: number | null;
}

export interface NftablesListener {
  readonly onEvent: (event: NftablesEvent) => void;
  /** Called after the last event of a transaction. */
  readonly onCommit: () => void;
  /** Called when events were lost, so that any table may have changed. */
  readonly onLoss: () => void;
}

export class NftablesEvents {
  readonly #listener: NftablesListener;
  readonly #socket: NetlinkSocket;

  /** Watches the network namespace of the calling thread. Throws a NetlinkError. */
  constructor(listener: NftablesListener, bufferBytes: number = BUFFER_BYTES) {
    this.#listener = listener;
    this.#socket = new NetlinkSocket(NETLINK_NETFILTER, (socket) => {
      socket.setBufferSize(bufferBytes);
      socket.listen([NFNLGRP_NFTABLES], () => this.deliver());
    });
  }

  /** Calls the listener for all transactions that have ended by now. Never throws. */
  deliver(): void {
    try {
      for (;;) {
        const datagram = this.#socket.receive('read nftables events');
        if (datagram === 'again') return;
        if (datagram === 'overflow') break;
        this.#read(datagram);
      }
    } catch {
      // Treat an unreadable event as lost.
    }
    // Empty the socket: after an overflow, the kernel silently drops further events until the socket is empty.
    this.#socket.discard();
    this.#listener.onLoss();
  }

  close(): void {
    this.#socket.close();
  }

  /**
   * Passes the events of a datagram to the listener. They are read in place, because a transaction may have a
   * million.
   */
  #read(datagram: Buffer): void {
    for (let at = 0; at < datagram.length;) {
      const length = readU32.call(datagram, at);
      if (length < AT.attributes) throw new RangeError(`not an nftables event: ${length} bytes`);
      const type = readU16.call(datagram, at + AT.type);
      if (type === NFT_MSG.newGen) this.#listener.onCommit();
      else this.#listener.onEvent(decodeEvent(type, datagram, at, at + length));
      at += align(length);
    }
  }
}

function decodeEvent(type: number, datagram: Buffer, start: number, end: number): NftablesEvent {
  const chainAttribute = CHAIN_ATTRIBUTES.get(type);
  const isRule = type === NFT_MSG.newRule || type === NFT_MSG.delRule;
  let table = '';
  let chain = '';
  let ruleHash: number | null = null;
  for (let at = start + AT.attributes; at < end; at = align(attributeEnd(datagram, at))) {
    const attribute = attributeType(datagram, at);
    if (attribute === NFTA_TABLE) table = textAt(datagram, at);
    else if (attribute === chainAttribute) chain = textAt(datagram, at);
    else if (attribute === NFTA_RULE_EXPRESSIONS && isRule) ruleHash = hashExpressions(datagram, at);
  }
  return { type, family: datagram.readUInt8(start + AT.family), table, chain, ruleHash };
}

function textAt(datagram: Buffer, attribute: number): string {
  return datagram.toString('latin1', attribute + 4, attributeEnd(datagram, attribute) - 1);
}

/** A hash of a rule's expressions. It leaves out counters, which packets change. */
function hashExpressions(datagram: Buffer, list: number): number {
  const end = attributeEnd(datagram, list);
  let hash = 0;
  let from = list;
  for (let at = list + 4; at < end; at = align(attributeEnd(datagram, at))) {
    if (datagram.readInt32LE(at + EXPRESSION_NAME_AT) !== COUNTER) continue;
    hash = crc32(datagram.subarray(from, at), hash);
    from = attributeEnd(datagram, at);
  }
  return crc32(datagram.subarray(from, end), hash);
}

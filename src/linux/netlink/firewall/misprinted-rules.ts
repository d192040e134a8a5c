/**
 * Finds the native rules that iptables-nft prints wrongly and without a warning. It leaves out sets, maps and
 * most fields of TCP and UDP, takes any comparison of addresses for equality, and keeps only the last test of
 * an address or interface. Its output does not show that, so the kernel's expressions are read.
 */
import { setImmediate } from 'node:timers/promises';
import type { Family } from '../../../lib/net/ip.ts';
import { serial } from '../../../lib/serial.ts';
import { attributeEnd, attributes, type MessageWriter } from '../codec.ts';
import { NFGENMSG_BYTES } from '../constants.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align } from '../structs.ts';
import { dump, NFPROTO, NFT_MSG, nested, textOf } from './nftables.ts';

const NFTA_RULE = { table: 1, chain: 2, expressions: 4 } as const;
const NFTA_EXPR = { name: 1, data: 2 } as const;
const NFTA_PAYLOAD = { base: 2, offset: 3 } as const;
const NFTA_META_KEY = 2;
const NFTA_CMP_OP = 2;
/** The operators after this one compare by order. */
const NFT_CMP_NEQ = 1;
const NETWORK_HEADER = 1;
/** The keys iif, oif, iifname and oifname. */
const INTERFACE_KEYS: Readonly<Record<number, string>> = { 4: 'in', 5: 'out', 6: 'in', 7: 'out' };
/** The offsets of ports, of ICMP's type and code, and of TCP's flags. */
const PRINTED_TRANSPORT_OFFSETS = [0, 1, 2, 13];
/** A long table must not block the event loop. */
const RULES_PER_TURN = 256;

/** For each chain that has a misprinted rule, whether each of its rules is one. */
export type Misprints = ReadonlyMap<string, readonly boolean[]>;

/** Reads in the network namespace in which it was created. */
export class MisprintedRules {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #enqueue = serial();

  /** Rejects with a NetlinkError. */
  read(family: Family, table: string): Promise<Misprints> {
    return this.#enqueue(() => this.#read(family, table).finally(() => this.#socket.discard()));
  }

  close(): void {
    this.#socket.close();
  }

  async #read(family: Family, table: string): Promise<Misprints> {
    const write = (writer: MessageWriter): void => {
      writer.u8x4(NFPROTO[family], 0, 0, 0);
      writer.attributeText(NFTA_RULE.table, table);
    };

    const chains = new Map<string, boolean[]>();
    let count = 0;
    for (const data of dump(this.#socket, NFT_MSG.getRule, write, `read the rules of the table ${table}`)) {
      const found = attributes(data, NFGENMSG_BYTES);
      const chain = textOf(found.get(NFTA_RULE.chain));
      const rules = chains.get(chain) ?? [];
      rules.push(isMisprinted(found.get(NFTA_RULE.expressions) ?? Buffer.alloc(0)));
      chains.set(chain, rules);
      if (++count % RULES_PER_TURN === 0) await setImmediate();
    }
    return new Map([...chains].filter(([, rules]) => rules.includes(true)));
  }
}

function isMisprinted(expressions: Buffer): boolean {
  const tested: (number | string)[] = [];
  let isTransport = false;

  for (let at = 0; at < expressions.length; at = align(attributeEnd(expressions, at))) {
    const name = textOf(nested(expressions, at, [NFTA_EXPR.name]));
    const number = (type: number): number =>
      nested(expressions, at, [NFTA_EXPR.data, type])?.readUInt32BE() ?? 0;

    if (name === 'lookup') return true;
    if (name === 'cmp' && !isTransport && number(NFTA_CMP_OP) > NFT_CMP_NEQ) return true;
    if (name === 'meta') {
      isTransport = false;
      const side = INTERFACE_KEYS[number(NFTA_META_KEY)];
      if (side !== undefined) tested.push(side);
    }
    if (name === 'payload') {
      isTransport = number(NFTA_PAYLOAD.base) !== NETWORK_HEADER;
      const offset = number(NFTA_PAYLOAD.offset);
      if (!isTransport) tested.push(offset);
      else if (!PRINTED_TRANSPORT_OFFSETS.includes(offset)) return true;
    }
  }
  return tested.some((field, at) => tested.indexOf(field) !== at);
}

/**
 * Finds the native nftables rules that iptables-nft prints wrongly and without a warning. Its output does not reveal
 * the errors, so this module reads the rules' expressions from the kernel. iptables-nft leaves out sets, maps, most
 * fields of TCP and UDP, and the index of a deleted interface. It prints `<` and `>` on addresses, and any comparison
 * of ICMP's type, as equality, and keeps only the last test of a field. It prints addresses, interfaces and the protocol first,
 * even if a counter or a limit precedes them. Up to 1.8.7 it also leaves out native tests of
 * ports, marks and all other fields but addresses, interfaces and the protocol. Those versions write such tests as
 * xtables extensions, so a native test comes from another program.
 */
import { setImmediate } from 'node:timers/promises';
import { serial } from '../../../lib/async/serial.ts';
import type { Family } from '../../../lib/net/ip.ts';
import { attributeEnd, attributes, type MessageWriter } from '../codec.ts';
import { NFGENMSG_BYTES } from '../constants.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align } from '../structs.ts';
import { dump, NFPROTO, NFT_MSG, nested, textOf } from './nftables.ts';

const NFTA_RULE = { table: 1, chain: 2, expressions: 4 } as const;
const NFTA_EXPR = { name: 1, data: 2 } as const;
const NFTA_PAYLOAD = { base: 2, offset: 3, length: 4 } as const;
const NFTA_META_KEY = 2;
const NFTA_CMP_OP = 2;
/** The comparison operators for equality. Those with higher numbers compare by order. */
const NFT_CMP = { equal: 0, unequal: 1 } as const;
const HEADER = { network: 1, transport: 2 } as const;
/** The keys iif and oif, which iptables itself never uses. */
const INDEX_KEYS = [4, 5];
const META_FIELDS: Readonly<Record<number, string>> = { 6: 'iifname', 7: 'oifname', 16: 'l4proto' };
/** The expressions that act on every packet that gets to them. */
const STATEMENTS = ['counter', 'limit', 'log'];
/** The key that `-j TRACE` sets. */
const TRACE_KEY = 12;
/** The offsets of both addresses, the protocol and IPv4's fragment offset. */
const BASIC_OFFSETS: Readonly<Record<Family, readonly number[]>> = { 4: [6, 9, 12, 16], 6: [6, 8, 24] };
/** The fields of the transport header that iptables-nft prints, by offset and length. */
const TRANSPORT_FIELDS: Readonly<Record<string, 'port' | 'icmpType' | 'flags'>> = {
  '0+2': 'port',
  '2+2': 'port',
  '0+4': 'port',
  '0+1': 'icmpType',
  '13+1': 'flags',
};
/**
 * How many rules are read before other work gets its turn, so that a long table does not block the event
 * loop.
 */
const RULES_PER_TURN = 256;

/** For each chain that has a misprinted rule, one flag per rule: true if that rule is misprinted. */
export type Misprints = ReadonlyMap<string, readonly boolean[]>;

/** Finds misprinted rules in the network namespace in which it was created. */
export class MisprintedRules {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #enqueue = serial();

  /**
   * Finds the misprinted rules of a table. `isOld` stands for iptables 1.8.7 or earlier. Rejects with a
   * NetlinkError.
   */
  read(family: Family, table: string, isOld: boolean): Promise<Misprints> {
    return this.#enqueue(() => this.#read(family, table, isOld).finally(() => this.#socket.discard()));
  }

  close(): void {
    this.#socket.close();
  }

  async #read(family: Family, table: string, isOld: boolean): Promise<Misprints> {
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
      rules.push(isMisprinted(found.get(NFTA_RULE.expressions) ?? Buffer.alloc(0), family, isOld));
      chains.set(chain, rules);
      if (++count % RULES_PER_TURN === 0) await setImmediate();
    }
    return new Map([...chains].filter(([, rules]) => rules.includes(true)));
  }
}

function isMisprinted(expressions: Buffer, family: Family, isOld: boolean): boolean {
  const tested: string[] = [];
  let hasActed = false;
  /** The transport header field that the rule loaded last; undefined if the last load was of any other field. */
  let transport: (typeof TRANSPORT_FIELDS)[string] | undefined;

  for (let at = 0; at < expressions.length; at = align(attributeEnd(expressions, at))) {
    const name = textOf(nested(expressions, at, [NFTA_EXPR.name]));
    const number = (type: number): number =>
      nested(expressions, at, [NFTA_EXPR.data, type])?.readUInt32BE() ?? 0;

    hasActed ||= STATEMENTS.includes(name);
    if (name === 'lookup') return true;
    if (name === 'bitwise' && transport !== undefined && transport !== 'flags') return true;
    if (name === 'cmp' && transport !== 'port') {
      const lastPrinted = transport === 'icmpType' ? NFT_CMP.equal : NFT_CMP.unequal;
      if (number(NFTA_CMP_OP) > lastPrinted) return true;
    }
    if (name === 'meta') {
      const key = number(NFTA_META_KEY);
      if (INDEX_KEYS.includes(key)) return true;

      transport = undefined;
      const field = META_FIELDS[key];
      if (field !== undefined && hasActed) return true;
      hasActed ||= key === TRACE_KEY;
      if (field !== undefined) tested.push(field);
      else if (isOld && key !== TRACE_KEY) return true;
    }
    if (name === 'payload') {
      const base = number(NFTA_PAYLOAD.base);
      const offset = number(NFTA_PAYLOAD.offset);
      const place = `${offset}+${number(NFTA_PAYLOAD.length)}`;
      transport = base === HEADER.transport ? TRANSPORT_FIELDS[place] : undefined;
      if (base === HEADER.network ? hasActed : transport === undefined) return true;
      if (isOld && !(base === HEADER.network && BASIC_OFFSETS[family].includes(offset))) return true;
      tested.push(`${base} ${offset}`);
    }
  }
  return new Set(tested).size < tested.length;
}

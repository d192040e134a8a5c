/**
 * Reads the generation of the nftables rules, a number that the kernel raises with every transaction, also those of
 * iptables-nft, and tells when it changes. It reads no rules, only whether a table exists. A filter passes one event for
 * each transaction, however many rules it has.
 */

import { constants } from 'node:os';
import { parseMessages } from 'netlink/dist/structs.js';
import type { Family } from '../net/ip.ts';
import { attributes, type Message, MessageWriter, verdict } from './codec.ts';
import { AF, NLM_F, NLMSG } from './constants.ts';
import { malformed, NetlinkError } from './errors.ts';
import { onlyProgram } from './event-filter.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from './socket.ts';

const NFNL_SUBSYS_NFTABLES = 10;
const NFT_MSG_GETTABLE = (NFNL_SUBSYS_NFTABLES << 8) | 1;
const NFT_MSG_NEWGEN = (NFNL_SUBSYS_NFTABLES << 8) | 15;
const NFT_MSG_GETGEN = (NFNL_SUBSYS_NFTABLES << 8) | 16;
const NFNLGRP_NFTABLES = 7;
const NFTA_GEN_ID = 1;
const NFTA_TABLE_NAME = 1;
/** The length of nfgenmsg: family, version, resource id. */
const NFGENMSG_BYTES = 4;
const OP = 'ask for the state of the rules';

export class NftablesGeneration {
  readonly #asking: NetlinkSocket;
  readonly #events: NetlinkSocket;
  readonly #writer = new MessageWriter();

  private constructor(asking: NetlinkSocket, events: NetlinkSocket) {
    this.#asking = asking;
    this.#events = events;
  }

  /** Opens the sockets in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(onChange: () => void): NftablesGeneration {
    const asking = NetlinkSocket.open(NETLINK_NETFILTER);
    let events: NetlinkSocket | undefined;
    try {
      events = NetlinkSocket.open(NETLINK_NETFILTER);
      const generation = new NftablesGeneration(asking, events);
      events.filter(onlyProgram(NFT_MSG_NEWGEN));
      events.join(NFNLGRP_NFTABLES);
      events.listen(() => generation.#drain(onChange));
      return generation;
    } catch (error) {
      asking.close();
      events?.close();
      throw error;
    }
  }

  /** The present generation. Throws a NetlinkError. */
  read(): number {
    const { type, data } = this.#ask(NFT_MSG_GETGEN, (writer) => writer.zeros(NFGENMSG_BYTES));
    const id = type === NFT_MSG_NEWGEN ? attributes(data, NFGENMSG_BYTES).get(NFTA_GEN_ID) : undefined;
    if (id?.length !== 4) throw malformed(OP, new Error('no generation'));
    return id.readUInt32BE();
  }

  /** True if the kernel says that it has no such table. Throws a NetlinkError. */
  lacksTable(family: Family, name: string): boolean {
    const answer = this.#ask(NFT_MSG_GETTABLE, (writer) => {
      writer.u8x4(family === 4 ? AF.inet : AF.inet6, 0, 0, 0);
      writer.attributeText(NFTA_TABLE_NAME, name);
    });
    return answer.type === NLMSG.error && verdict(answer).errno === constants.errno.ENOENT;
  }

  close(): void {
    this.#asking.close();
    this.#events.close();
  }

  #ask(type: number, write: (writer: MessageWriter) => void): Message {
    this.#writer.clear();
    this.#writer.begin(type, NLM_F.request, 0);
    write(this.#writer);
    this.#writer.end();
    this.#asking.send(this.#writer.bytes(), OP);
    const datagram = this.#asking.receive(OP);
    const [answer] = datagram instanceof Buffer ? parseMessages(datagram) : [];
    if (answer === undefined) throw new NetlinkError('EBADMSG', OP, 'the kernel gave no answer');
    return answer;
  }

  /** Reads all events. Any event, and a lost one as well, means that the rules have changed. */
  #drain(onChange: () => void): void {
    let changed = false;
    try {
      while (this.#events.receive('read events of the rules') !== 'again') changed = true;
    } catch {
      changed = true;
    }
    if (changed) onChange();
  }
}

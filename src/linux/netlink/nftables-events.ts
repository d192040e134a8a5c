/**
 * Tells which tables each nftables transaction has touched, including those of iptables-nft. The kernel sends one event
 * for each changed object, and then one that ends the transaction.
 */
import type { Message } from './codec.ts';
import { NFPROTO, NFT_MSG, tableIdOf } from './nftables.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from './socket.ts';
import { parseMessages, readU16 } from './structs.ts';

const NFNLGRP_NFTABLES = 7;
/** The offset of the type in a message's header. */
const TYPE_AT = 4;
/** Stands for all tables that the listener has not named. */
const OTHER_TABLE = 'other';

export interface NftablesListener {
  /** The names of the tables to tell apart. */
  readonly names: readonly string[];
  /** Gets the `tableKey` of each touched table, and one further key for all other tables. */
  readonly onTransaction: (tables: ReadonlySet<string>) => void;
  /** Called when events were lost, so that any table may have changed. */
  readonly onLoss: () => void;
}

export function tableKey(family: keyof typeof NFPROTO, name: string): string {
  return `${NFPROTO[family]} ${name}`;
}

export class NftablesEvents {
  readonly #listener: NftablesListener;
  readonly #encodedNames: readonly Buffer[];
  readonly #socket: NetlinkSocket;
  /** The tables of the transaction whose end has not arrived yet. */
  #touched = new Set<string>();

  /** Watches the network namespace of the calling thread. Throws a NetlinkError. */
  constructor(listener: NftablesListener) {
    this.#listener = listener;
    this.#encodedNames = listener.names.map((name) => Buffer.from(`${name}\0`));
    this.#socket = new NetlinkSocket(NETLINK_NETFILTER, (socket) =>
      socket.listen([NFNLGRP_NFTABLES], () => this.deliver()),
    );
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
      // An unreadable event is a lost one.
    }
    // The kernel drops further events, without saying so again, until the socket is empty.
    this.#socket.discard();
    this.#listener.onLoss();
  }

  close(): void {
    this.#socket.close();
  }

  #read(datagram: Buffer): void {
    const { names, onTransaction } = this.#listener;
    // The end of a transaction has a datagram of its own.
    if (readU16.call(datagram, TYPE_AT) === NFT_MSG.newGen) {
      onTransaction(this.#touched);
      this.#touched = new Set();
    } else if (this.#encodedNames.some((name) => datagram.includes(name))) {
      for (const event of parseMessages(datagram)) this.#touched.add(tableOf(event, names));
    } else {
      // A foreign block list may have a million elements, which are not worth parsing.
      this.#touched.add(OTHER_TABLE);
    }
  }
}

function tableOf({ data }: Message, names: readonly string[]): string {
  const { family, name } = tableIdOf(data);
  return names.includes(name) ? `${family} ${name}` : OTHER_TABLE;
}

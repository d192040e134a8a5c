/**
 * Reports changes of links, addresses, routes, neighbours, FDB entries and rules, as far as a filter passes them. A
 * burst is read in pieces, so that a flood of foreign changes never blocks the event loop. If events were lost the
 * listener gets `overflow`, and has to look for itself. Nothing is thrown after `open`.
 */
import { parseMessages, readU32 } from 'netlink/dist/structs.js';
import type { Cidr } from '../net/cidr.ts';
import type { Ip } from '../net/ip.ts';
import type { Mac } from '../net/mac.ts';
import type { Message } from './codec.ts';
import { NUD_ANSWERED, RTM, RTNLGRP } from './constants.ts';
import { type EventFilter, eventProgram } from './event-filter.ts';
import { decodeLink, decodeNeighbour, decodeRoute } from './messages.ts';
import { NetlinkSocket } from './socket.ts';

/** The most datagrams read in one turn of the event loop, which takes about two milliseconds. */
const DATAGRAMS_PER_TURN = 500;

/** An event of the kernel. Interfaces are named by index. */
export type MonitorEvent =
  | { readonly kind: 'link'; readonly index: number; readonly name: string; readonly vxlan: boolean }
  | { readonly kind: 'address'; readonly index: number }
  /** `answers` is the neighbour's address and MAC if the kernel knows them now, else null. */
  | {
      readonly kind: 'neighbour';
      readonly index: number;
      readonly answers: { readonly ip: Ip; readonly mac: Mac } | null;
    }
  | { readonly kind: 'route'; readonly table: number; readonly protocol: number; readonly dst: Cidr }
  | { readonly kind: 'rule' }
  | { readonly kind: 'overflow' };

const OVERFLOW: MonitorEvent = { kind: 'overflow' };

export class NetlinkMonitor {
  readonly #socket: NetlinkSocket;
  readonly #listener: (event: MonitorEvent) => void;
  #more: NodeJS.Immediate | null = null;

  private constructor(socket: NetlinkSocket, listener: (event: MonitorEvent) => void) {
    this.#socket = socket;
    this.#listener = listener;
  }

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  static open(filter: EventFilter, listener: (event: MonitorEvent) => void): NetlinkMonitor {
    const socket = NetlinkSocket.open();
    try {
      const monitor = new NetlinkMonitor(socket, listener);
      socket.filter(eventProgram(filter));
      for (const group of Object.values(RTNLGRP)) socket.join(group);
      socket.listen(() => monitor.#drain());
      return monitor;
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  /** Replaces the filter from now on. Events that the old one dropped are lost. Throws a NetlinkError. */
  setFilter(filter: EventFilter): void {
    this.#socket.filter(eventProgram(filter));
  }

  close(): void {
    if (this.#more !== null) clearImmediate(this.#more);
    this.#socket.close();
  }

  #drain(): void {
    // The rest of a burst is read in the next turn of the event loop.
    if (this.#more !== null) return;
    for (let count = 0; count < DATAGRAMS_PER_TURN; count++) {
      const datagram = this.#receive();
      if (datagram === 'again') return;
      if (datagram === 'overflow') this.#listener(OVERFLOW);
      else for (const event of eventsOf(datagram)) this.#listener(event);
    }
    this.#more = setImmediate(() => {
      this.#more = null;
      this.#drain();
    });
  }

  /** Receives the next datagram. A socket failure counts as an overflow, because events are lost either way. */
  #receive(): Buffer | 'again' | 'overflow' {
    try {
      return this.#socket.receive('read events');
    } catch {
      this.#listener(OVERFLOW);
      return 'again';
    }
  }
}

/** The events in a datagram. If it cannot be read, anything may have changed. */
function eventsOf(datagram: Buffer): readonly MonitorEvent[] {
  try {
    return parseMessages(datagram).flatMap((message) => eventOf(message) ?? []);
  } catch {
    return [OVERFLOW];
  }
}

function answerOf(data: Buffer): { readonly ip: Ip; readonly mac: Mac } | null {
  const { ip, mac, state } = decodeNeighbour(data);
  return ip === null || mac === null || (state & NUD_ANSWERED) === 0 ? null : { ip, mac };
}

function eventOf({ type, data }: Message): MonitorEvent | null {
  switch (type) {
    case RTM.newLink:
    case RTM.delLink: {
      const { index, name, vxlan } = decodeLink(data);
      return { kind: 'link', index, name, vxlan: vxlan !== null };
    }
    case RTM.newAddress:
    case RTM.delAddress:
      return { kind: 'address', index: readU32.call(data, 4) };
    case RTM.newNeighbour:
    case RTM.delNeighbour:
      return {
        kind: 'neighbour',
        index: readU32.call(data, 4),
        answers: type === RTM.newNeighbour ? answerOf(data) : null,
      };
    case RTM.newRoute:
    case RTM.delRoute: {
      const route = decodeRoute(data);
      if (route === null) return null;
      return { kind: 'route', table: route.table, protocol: route.protocol, dst: route.dst };
    }
    case RTM.newRule:
    case RTM.delRule:
      return { kind: 'rule' };
    default:
      return null;
  }
}

/**
 * Reports changes of links, addresses, routes, neighbours, FDB entries and rules, as far as a filter passes them. A
 * burst is read in pieces, so that a flood of foreign changes never blocks the event loop. If events were lost the
 * listener gets `overflow`, and has to read the kernel's state again. Receiving never throws.
 */

import type { Link } from '../../../lib/net/link.ts';
import type { KernelEvent } from '../../kernel.ts';
import { ADDRESS_FAMILY } from '../../syscalls/socket.ts';
import type { Message } from '../codec.ts';
import { AF, RT_SCOPE, RTM, RTNLGRP } from '../constants.ts';
import { type EventFilter, eventProgram } from '../event-filter.ts';
import {
  decodeLink,
  decodeNeighbour,
  decodeRoute,
  type NeighbourMessage,
  type ResolvedNeighbour,
  resolvedNeighbour,
} from '../messages.ts';
import { NETLINK_ROUTE, NetlinkSocket } from '../socket.ts';
import { parseMessages, readU32 } from '../structs.ts';

/** The most datagrams to read in one turn of the event loop. Reading this many takes about two milliseconds. */
const DATAGRAMS_PER_TURN = 500;

/** An event of the kernel. Interfaces are named by index. */
export type MonitorEvent =
  | { readonly kind: 'link'; readonly link: Link }
  | { readonly kind: 'address'; readonly index: number; readonly isLinkLocal?: true }
  /** `resolved` is the neighbour's address and MAC if the kernel knows them now, else null. */
  | { readonly kind: 'neighbour'; readonly index: number; readonly resolved: ResolvedNeighbour | null }
  | { readonly kind: 'fdb-set'; readonly entry: NeighbourMessage }
  | Extract<KernelEvent, { kind: 'route' | 'rule' | 'overflow' }>;

const OVERFLOW: MonitorEvent = { kind: 'overflow' };

export class NetlinkMonitor {
  readonly #socket: NetlinkSocket;
  readonly #listener: (event: MonitorEvent) => void;

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  constructor(filter: EventFilter, listener: (event: MonitorEvent) => void) {
    this.#listener = listener;
    this.#socket = new NetlinkSocket(NETLINK_ROUTE, (socket) => {
      socket.setFilter(eventProgram(filter));
      socket.listen(Object.values(RTNLGRP), () => this.#drain());
    });
  }

  /** Replaces the filter from now on. Events that the old one dropped are lost. Throws a NetlinkError. */
  setFilter(filter: EventFilter): void {
    this.#socket.setFilter(eventProgram(filter));
  }

  close(): void {
    this.#socket.close();
  }

  #drain(): void {
    // The rest of a burst is read in the next turn of the event loop.
    for (let count = 0; count < DATAGRAMS_PER_TURN; count++) {
      const datagram = this.#receive();
      if (datagram === 'again') return;
      if (datagram === 'overflow') this.#listener(OVERFLOW);
      else for (const event of eventsOf(datagram)) this.#listener(event);
    }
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

/** The events in a datagram. A malformed datagram counts as an overflow, because anything may have changed. */
function eventsOf(datagram: Buffer): readonly MonitorEvent[] {
  try {
    return parseMessages(datagram).flatMap((message) => eventOf(message) ?? []);
  } catch {
    return [OVERFLOW];
  }
}

function eventOf({ type, data }: Message): MonitorEvent | null {
  switch (type) {
    case RTM.newLink:
    case RTM.delLink:
      return { kind: 'link', link: decodeLink(data) };
    case RTM.newAddress:
    case RTM.delAddress: {
      const isLinkLocal = data[0] === ADDRESS_FAMILY[6] && data[3] === RT_SCOPE.link;
      return { kind: 'address', index: readU32.call(data, 4), ...(isLinkLocal && { isLinkLocal }) };
    }
    case RTM.newNeighbour: {
      const entry = decodeNeighbour(data);
      if (entry.family === AF.bridge) return { kind: 'fdb-set', entry };
      return { kind: 'neighbour', index: entry.index, resolved: resolvedNeighbour(entry) };
    }
    case RTM.delNeighbour:
      return { kind: 'neighbour', index: readU32.call(data, 4), resolved: null };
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

/**
 * Reads the kernel's connection tracking table, and deletes entries from it. Sockets are opened in the network namespace of the
 * calling thread. Everything here throws a NetlinkError.
 */
import { constants } from 'node:os';
import { setImmediate } from 'node:timers/promises';
import { decodeError, doneErrno, MessageWriter, type Request } from '../codec.ts';
import { NFGENMSG_BYTES, NLM_F, NLMSG } from '../constants.ts';
import { errnoError, malformed } from '../errors.ts';
import { withoutFlagProgram } from '../event-filter.ts';
import { NetlinkHandle } from '../handle.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align, HEADER_LENGTH, parseMessages, readU16, readU32 } from '../structs.ts';
import {
  type ConntrackEntry,
  CT_MSG,
  CT_STATUS,
  CTA,
  EntryDecoder,
  entryRequest,
  NFNLGRP_CONNTRACK_DESTROY,
  type Tuple,
} from './conntrack.ts';

const OP = 'read the conntrack table';
/** How long a read may occupy the event loop at a time. */
const SLICE_MS = 4;

/**
 * Receives an entry. Its message lies in `data` between `start` and `end`, and is valid only during the call.
 */
type Visitor = (entry: ConntrackEntry, data: Buffer, start: number, end: number) => void;

/**
 * Passes the entries of both address families to `visit`, and lets other work run in between. The kernel produces the next
 * part only when the last one is read, so memory does not grow with the table. Resolves to false if it stopped early, after
 * about `entriesMax` entries or because the signal aborted.
 */
export function scanConntrack(
  visit: (entry: ConntrackEntry) => void,
  entriesMax: number,
  signal: AbortSignal,
): Promise<boolean> {
  return scanMessages((entry) => visit(entry), entriesMax, signal);
}

/** Like `scanConntrack`, with the message of each entry. */
export async function scanMessages(
  visit: Visitor,
  entriesMax: number,
  signal: AbortSignal,
): Promise<boolean> {
  const socket = new NetlinkSocket(NETLINK_NETFILTER);
  try {
    const writer = new MessageWriter();
    writer.request({ type: CT_MSG.get, flags: NLM_F.dump, write: () => writer.zeros(NFGENMSG_BYTES) }, 0);
    socket.send(writer.bytes(), OP);
    const decoder = new EntryDecoder();
    let count = 0;
    const counted: Visitor = (entry, data, start, end) => {
      count++;
      visit(entry, data, start, end);
    };
    while (count < entriesMax && !signal.aborted) {
      const untilMs = performance.now() + SLICE_MS;
      do if (readEntries(socket.receiveAnswer(OP), decoder, counted) === 'done') return true;
      while (count < entriesMax && performance.now() < untilMs);
      await setImmediate();
    }
    return false;
  } finally {
    socket.close();
  }
}

/** Deletes the entries that `isUnwanted` selects. One that has ended meanwhile is no error. */
export async function deleteConntrackEntries(
  isUnwanted: (entry: ConntrackEntry) => boolean,
  signal: AbortSignal,
): Promise<void> {
  const requests: Request[] = [];
  const visit = (entry: ConntrackEntry): void => {
    if (isUnwanted(entry)) requests.push(entryRequest(CT_MSG.delete, 0, entry.original));
  };
  await scanConntrack(visit, Number.POSITIVE_INFINITY, signal);
  const handle = new NetlinkHandle(NETLINK_NETFILTER);
  try {
    for (const error of (await handle.change(requests)).values()) if (error.code !== 'ENOENT') throw error;
  } finally {
    handle.close();
  }
}

/** The entry that has this tuple in either direction; null if there is none. */
export function findConntrackEntry(tuple: Tuple): ConntrackEntry | null {
  const socket = new NetlinkSocket(NETLINK_NETFILTER);
  try {
    return lookUpEntry(socket, entryRequest(CT_MSG.get, 0, tuple));
  } finally {
    socket.close();
  }
}

/** Sends a request for one entry; null if there is none. */
export function lookUpEntry(socket: NetlinkSocket, request: Request): ConntrackEntry | null {
  const [response] = socket.ask(request, OP);
  if (response === undefined) throw malformed(OP, 'no message');
  if (response.type !== NLMSG.error)
    return decoded(new EntryDecoder(), response.data, 0, response.data.length);
  const { errno, text } = decodeError(response);
  if (errno === constants.errno.ENOENT) return null;
  throw errnoError(errno, OP, text);
}

/**
 * Collects the conntrack entries that the kernel deletes before they have seen a reply. The deletion event is the
 * only trace of a refused TCP connection, because the entry is deleted when the RST arrives. The events stay in the
 * socket's buffer until `take` is called, and do not wake the process.
 */
export class UnrepliedEnds implements Disposable {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER, (socket) => {
    socket.setFilter(withoutFlagProgram(CTA.status, CT_STATUS.seenReply));
    socket.join([NFNLGRP_CONNTRACK_DESTROY]);
  });

  /** Passes up to `entriesMax` waiting entries to `visit`. Returns false if more were deleted than it has passed. */
  take(visit: (entry: ConntrackEntry) => void, entriesMax: number): boolean {
    const decoder = new EntryDecoder();
    let isComplete = true;
    for (let count = 0; count < entriesMax; count++) {
      const datagram = this.#socket.receive(OP);
      if (datagram === 'again') return isComplete;
      if (datagram === 'overflow') isComplete = false;
      else readEntries(datagram, decoder, visit);
    }
    return false;
  }

  [Symbol.dispose](): void {
    this.#socket.close();
  }
}

function readEntries(datagram: Buffer, decoder: EntryDecoder, visit: Visitor): 'done' | 'more' {
  for (let at = 0; at + HEADER_LENGTH <= datagram.length;) {
    const end = at + readU32.call(datagram, at);
    if (end < at + HEADER_LENGTH || end > datagram.length)
      throw malformed(OP, 'a message has a wrong length');
    const type = readU16.call(datagram, at + 4);
    if (type === NLMSG.done || type === NLMSG.error) {
      const [last] = parseMessages(datagram.subarray(at, end));
      const errno = last === undefined ? 0 : type === NLMSG.done ? doneErrno(last) : decodeError(last).errno;
      if (errno !== 0) throw errnoError(errno, OP);
      return 'done';
    }
    visit(decoded(decoder, datagram, at + HEADER_LENGTH, end), datagram, at + HEADER_LENGTH, end);
    at = align(end);
  }
  return 'more';
}

function decoded(decoder: EntryDecoder, data: Buffer, start: number, end: number): ConntrackEntry {
  try {
    return decoder.decode(data, start, end);
  } catch (error) {
    throw error instanceof RangeError ? malformed(OP, error) : error;
  }
}

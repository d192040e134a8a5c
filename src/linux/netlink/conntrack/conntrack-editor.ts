/** Reads and writes single entries of conntrack, over a socket in the network namespace of the calling thread. */
import { constants } from 'node:os';
import { toIp } from '../../../lib/net/ip.ts';
import { decodeError, type Message, type Request } from '../codec.ts';
import { NLM_F, NLMSG } from '../constants.ts';
import { errnoError, malformed } from '../errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import {
  type ConntrackEntry,
  CT_MSG,
  EntryDecoder,
  entryRequest,
  IP_PROTOCOL,
  newEntryRequest,
  type Progress,
  type Tuple,
} from './conntrack.ts';

const OP = 'update a conntrack entry';
const { ENOENT, EEXIST } = constants.errno;
const LOOPBACK = toIp('127.0.0.1');

/**
 * Finds, changes and deletes entries by their tuple, in either direction. The constructor and the methods
 * throw a NetlinkError.
 */
export class ConntrackEditor implements Disposable {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);

  /** Sends a test request: only that reveals a kernel without nf_conntrack_netlink. */
  probe(): void {
    this.find({ protocol: IP_PROTOCOL.tcp, src: LOOPBACK, dst: LOOPBACK, srcPort: 0, dstPort: 0 });
  }

  find(tuple: Tuple): ConntrackEntry | null {
    const response = this.#request(entryRequest(CT_MSG.get, 0, tuple), ENOENT);
    return response === null ? null : new EntryDecoder().decode(response.data);
  }

  /** Writes attributes of an entry, if it exists. */
  update(tuple: Tuple, write: Request['write']): void {
    this.#request(entryRequest(CT_MSG.new, NLM_F.ack, tuple, write), ENOENT);
  }

  delete(tuple: Tuple): void {
    this.#request(entryRequest(CT_MSG.delete, NLM_F.ack, tuple), ENOENT);
  }

  /**
   * Creates the entry of an established TCP connection without NAT. Does nothing if the tuple already has an entry,
   * which a packet may just have created.
   */
  createEstablished(fromClient: Tuple, timeoutSeconds: number): void {
    this.#request(newEntryRequest(fromClient, 'pickedUp', timeoutSeconds), EEXIST);
  }

  /** Creates the entry of a TCP connection without NAT, in place of any entry that has the tuple. */
  replace(fromClient: Tuple, progress: Progress, timeoutSeconds: number): void {
    const request = newEntryRequest(fromClient, progress, timeoutSeconds);
    if (this.#request(request, EEXIST) !== null) return;
    this.delete(fromClient);
    this.#request(request, EEXIST);
  }

  [Symbol.dispose](): void {
    this.#socket.close();
  }

  /** Sends a request and returns the kernel's response; null if the request fails with `toleratedErrno`. */
  #request(request: Request, toleratedErrno: number): Message | null {
    const [response] = this.#socket.ask(request, OP);
    if (response === undefined) throw malformed(OP, 'it is empty');
    if (response.type !== NLMSG.error) return response;
    const { errno, text } = decodeError(response);
    if (errno === toleratedErrno) return null;
    if (errno !== 0) throw errnoError(errno, OP, text);
    return response;
  }
}

/**
 * Receives the packets that firewall rules log to an nflog group (`log group N`), without batching. A group can have
 * only one reader in each network namespace. Packets that arrive faster than they are read are lost.
 */

import { existsSync, readFileSync, readlinkSync } from 'node:fs';
import { descriptorStore } from '../../systemd/descriptor-store.ts';
import { attributeEnd, attributeType, decodeError, type Request } from '../codec.ts';
import { AF, NFGENMSG_BYTES, NLM_F, NLMSG } from '../constants.ts';
import { errnoError, malformed, type NetlinkError } from '../errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from '../socket.ts';
import { align, HEADER_LENGTH, readU16, readU32 } from '../structs.ts';

const NFULNL_MSG_PACKET = (4 << 8) | 0;
const NFULNL_MSG_CONFIG = (4 << 8) | 1;
const NFULA = { inputIndex: 4, outputIndex: 5, payload: 9 } as const;
const NFULA_CFG = { command: 1, mode: 2, threshold: 5 } as const;
const MESSAGE_TYPE_AT = 4;
const ATTRIBUTE_HEADER_BYTES = 4;
const BIND = 1;
const COPY_PACKET = 2;
/** The length at which logged packets are cut. With the kernel's headers they still fit the socket's buffer. */
const PACKET_BYTES_MAX: number = 16 << 10;
/** How many packets are delivered before other work gets its turn, so that a flood does not delay Raft. */
const BATCH_PACKETS = 32;
/** The kernel's list of nflog readers. It exists once nflog is loaded, and only root may read it. */
const READERS = '/proc/thread-self/net/netfilter/nfnetlink_log';
const OP = 'read packets that the firewall logs';

export interface LoggedPacket {
  /** The packet from its IP header on. */
  readonly bytes: Buffer;
  /** The indexes of the packet's input and output interfaces; null where the hook has none. */
  readonly inputIndex: number | null;
  readonly outputIndex: number | null;
}

export class PacketLog {
  readonly #socket: NetlinkSocket;
  readonly #onPacket: (packet: LoggedPacket) => void;

  /**
   * Opens a socket in the network namespace of the calling thread. The bytes of a packet are valid during the call of
   * `onPacket` only. Throws a NetlinkError, EPERM if another program reads the group. The socket is kept in systemd's
   * descriptor store as `storedAs`, unless that is null. A socket inherited from that store delivers the packets that
   * are waiting in it.
   */
  constructor(group: number, onPacket: (packet: LoggedPacket) => void, storedAs: string | null) {
    this.#onPacket = onPacket;
    const inherited =
      storedAs === null ? null : descriptorStore.take(storedAs, (fd) => readsGroup(fd, group));
    const setUp = (socket: NetlinkSocket): void => {
      if (inherited === null) bindGroup(socket, group);
    };
    this.#socket = new NetlinkSocket(NETLINK_NETFILTER, setUp, inherited);
    if (storedAs !== null) descriptorStore.put(storedAs, this.#socket.fd);
    // Waiting packets are delivered from the event loop, so that other I/O, such as a container's start event, comes
    // first.
    this.#socket.listen([], () => this.#deliver());
  }

  close(): void {
    this.#socket.close();
  }

  #deliver(): void {
    for (let count = 0; count < BATCH_PACKETS; count++) {
      const got = this.#socket.receive(OP);
      if (got === 'again') return;
      const packet = got === 'overflow' ? null : readPacket(got);
      if (packet !== null) this.#onPacket(packet);
    }
  }
}

/**
 * Decodes a logged packet. A datagram holds one message, because `bindGroup` sets the queue threshold to 1. The message
 * is not copied, because this runs for every DNS query.
 */
function readPacket(message: Buffer): LoggedPacket | null {
  if (readU16.call(message, MESSAGE_TYPE_AT) !== NFULNL_MSG_PACKET) return null;
  const length = readU32.call(message, 0);
  let bytes: Buffer | null = null;
  let inputIndex: number | null = null;
  let outputIndex: number | null = null;
  for (let at = HEADER_LENGTH + NFGENMSG_BYTES; at < length;) {
    const end = attributeEnd(message, at);
    const type = attributeType(message, at);
    const valueAt = at + ATTRIBUTE_HEADER_BYTES;
    if (type === NFULA.payload) bytes = message.subarray(valueAt, end);
    else if (type === NFULA.inputIndex) inputIndex = message.readUInt32BE(valueAt);
    else if (type === NFULA.outputIndex) outputIndex = message.readUInt32BE(valueAt);
    at = align(end);
  }
  return bytes === null ? null : { bytes, inputIndex, outputIndex };
}

/**
 * Whether a socket reads a group in this network namespace; false without CAP_NET_ADMIN. The test never
 * binds the group, which would turn away a program that binds it at the same moment.
 */
export function hasReader(group: number): boolean {
  if (!existsSync(READERS)) return false;

  const socket = new NetlinkSocket(NETLINK_NETFILTER);
  try {
    // Without the capability every request fails with EPERM, even an empty one.
    if (errorOf(socket, NLMSG.noop, () => undefined) !== null) return false;
    // A configuration without settings fails with ENODEV for a free group, and EPERM for another socket's.
    return configure(socket, group, () => undefined)?.code === 'EPERM';
  } finally {
    socket.close();
  }
}

/**
 * Whether a stored descriptor still reads its group. An open socket keeps its group, but a restarted service
 * may have another network namespace.
 */
function readsGroup(fd: number, group: number): boolean {
  const [, inode] = /^socket:\[(\d+)\]$/.exec(readlinkSync(`/proc/self/fd/${fd}`)) ?? [];
  if (inode === undefined) return false;

  const row = new RegExp(`^\\S+ +${NETLINK_NETFILTER} .* ${inode} *$`, 'm');
  return row.test(readFileSync('/proc/self/net/netlink', 'latin1')) && hasReader(group);
}

function bindGroup(socket: NetlinkSocket, group: number): void {
  const error = configure(socket, group, (writer) => {
    writer.attributeU8(NFULA_CFG.command, BIND);
    const mode = Buffer.alloc(6);
    mode.writeUInt32BE(PACKET_BYTES_MAX);
    mode.writeUInt8(COPY_PACKET, 4);
    writer.attribute(NFULA_CFG.mode, mode);
    writer.attributeU32be(NFULA_CFG.threshold, 1);
  });
  if (error !== null) throw error;
}

function configure(
  socket: NetlinkSocket,
  group: number,
  writeAttributes: Request['write'],
): NetlinkError | null {
  return errorOf(socket, NFULNL_MSG_CONFIG, (writer) => {
    // The group number goes into the resource id, the last two bytes of the netfilter header (nfgenmsg).
    writer.u8x4(AF.unspec, 0, group >> 8, group & 0xff);
    writeAttributes(writer);
  });
}

/** Sends a request, and returns the error in the kernel's acknowledgement. */
function errorOf(socket: NetlinkSocket, type: number, write: Request['write']): NetlinkError | null {
  const [answer] = socket.ask({ type, flags: NLM_F.ack, write }, OP);
  if (answer?.type !== NLMSG.error) throw malformed(OP, 'no acknowledgement');

  const { errno, text } = decodeError(answer);
  return errno === 0 ? null : errnoError(errno, OP, text);
}

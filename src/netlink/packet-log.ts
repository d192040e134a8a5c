/**
 * Receives the packets that rules of the firewall log to a group (`log group N`), each as soon as it is there. A group
 * has one reader in a network namespace. Packets that come faster than they are read are lost.
 */
import { parseMessages } from 'netlink/dist/structs.js';
import { attributes, MessageWriter, verdict } from './codec.ts';
import { AF, NLM_F, NLMSG } from './constants.ts';
import { errnoError, malformed } from './errors.ts';
import { NETLINK_NETFILTER, NetlinkSocket } from './socket.ts';

const NFULNL_MSG_PACKET = (4 << 8) | 0;
const NFULNL_MSG_CONFIG = (4 << 8) | 1;
/** The length of nfgenmsg: family, version, resource id, which is the group. */
const NFGENMSG_BYTES = 4;
const NFULA_PAYLOAD = 9;
const NFULA_CFG = { command: 1, mode: 2, threshold: 5 } as const;
const BIND = 1;
const COPY_PACKET = 2;
/** The length at which logged packets are cut. With the kernel's headers they still fit the socket's buffer. */
const PACKET_BYTES_MAX: number = 16 << 10;
const OP = 'read packets that the firewall logs';

export class PacketLog {
  readonly #socket: NetlinkSocket;
  readonly #onPacket: (packet: Buffer) => void;

  private constructor(socket: NetlinkSocket, onPacket: (packet: Buffer) => void) {
    this.#socket = socket;
    this.#onPacket = onPacket;
  }

  /**
   * Opens a socket in the network namespace of the calling thread. The bytes of a packet, from its IP header on, are
   * valid during the call of `onPacket` only. Throws a NetlinkError, EBUSY if another program reads the group.
   */
  static open(group: number, onPacket: (packet: Buffer) => void): PacketLog {
    const socket = NetlinkSocket.open(NETLINK_NETFILTER);
    try {
      configure(socket, group, (writer) => writer.attributeU8(NFULA_CFG.command, BIND));
      configure(socket, group, (writer) => {
        const mode = Buffer.alloc(6);
        mode.writeUInt32BE(PACKET_BYTES_MAX);
        mode.writeUInt8(COPY_PACKET, 4);
        writer.attribute(NFULA_CFG.mode, mode);
        writer.attributeU32be(NFULA_CFG.threshold, 1);
      });
      socket.listen(() => drain(socket, onPacket));
      return new PacketLog(socket, onPacket);
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  /** Delivers the packets that have already arrived, then closes the socket. */
  close(): void {
    drain(this.#socket, this.#onPacket);
    this.#socket.close();
  }
}

function configure(socket: NetlinkSocket, group: number, write: (writer: MessageWriter) => void): void {
  const writer = new MessageWriter();
  writer.begin(NFULNL_MSG_CONFIG, NLM_F.request | NLM_F.ack, 0);
  writer.u8x4(AF.unspec, 0, group >> 8, group & 0xff);
  write(writer);
  writer.end();
  socket.send(writer.bytes(), OP);
  const answer = socket.receive(OP);
  const [message] = answer instanceof Buffer ? parseMessages(answer) : [];
  if (message?.type !== NLMSG.error) throw malformed(OP, new Error('no acknowledgement'));
  const { errno, text } = verdict(message);
  if (errno !== 0) throw errnoError(errno, OP, text);
}

function drain(socket: NetlinkSocket, onPacket: (packet: Buffer) => void): void {
  for (;;) {
    const received = socket.receive(OP);
    if (received === 'again') return;
    if (received === 'overflow') continue;
    for (const { type, data } of parseMessages(received)) {
      const packet =
        type === NFULNL_MSG_PACKET ? attributes(data, NFGENMSG_BYTES).get(NFULA_PAYLOAD) : undefined;
      if (packet !== undefined) onPacket(packet);
    }
  }
}

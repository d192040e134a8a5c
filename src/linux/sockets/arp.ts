/** Broadcasts ARP requests from a device's MAC, with any address as their sender. */
import { getSystemErrorName } from 'node:util';
import { HostError } from '../../lib/errors.ts';
import { type Ip, ipToBytes } from '../../lib/net/ip.ts';
import { MAC_BYTES } from '../../lib/net/mac.ts';
import * as libc from '../syscalls/libc.ts';
import { SOCK_DGRAM, Socket } from '../syscalls/socket.ts';

export interface ArpRequest {
  /** The sender address. Receivers that have an ARP entry for it update the entry to the device's MAC. */
  readonly sender: Ip;
  readonly target: Ip;
}

const AF_PACKET = 17;
const ETH_P_ARP = 0x0806;
/** The length of `struct sockaddr_ll`, and the offsets of its fields. */
const SOCKADDR_LL = { bytes: 20, protocol: 2, index: 4, mac: 12 } as const;
/** Ethernet, IPv4, the lengths of their addresses, and the operation. */
const REQUEST_HEADER = Uint8Array.of(0, 1, 0x08, 0, MAC_BYTES, 4, 0, 1);

/**
 * Sends ARP requests from a device. A device that is missing or down is no error. Throws if the process may
 * not open a packet socket.
 */
export function broadcastArp(device: string, requests: readonly ArpRequest[]): void {
  const index = libc.interfaceIndex(device);
  if (index === 0 || requests.length === 0) return;
  // With protocol 0 the socket receives nothing.
  const socket = Socket.open(AF_PACKET, 0, SOCK_DGRAM);
  if (socket === null)
    throw new HostError(`cannot open a packet socket: ${getSystemErrorName(-libc.errno())}`);
  try {
    const address = Buffer.alloc(SOCKADDR_LL.bytes);
    address.set(new Uint8Array(Uint16Array.of(AF_PACKET).buffer));
    address.set(new Uint8Array(Uint32Array.of(index).buffer), SOCKADDR_LL.index);
    if (!socket.bind(address) || libc.getsockname(socket.fd, address, [address.length]) < 0) return;
    const mac = address.subarray(SOCKADDR_LL.mac, SOCKADDR_LL.mac + MAC_BYTES);

    const everybody = Buffer.from(address).fill(0xff, SOCKADDR_LL.mac);
    everybody.writeUInt16BE(ETH_P_ARP, SOCKADDR_LL.protocol);
    for (const { sender, target } of requests) {
      const unknownMac = Buffer.alloc(MAC_BYTES);
      const packet = Buffer.concat([REQUEST_HEADER, mac, ipToBytes(sender), unknownMac, ipToBytes(target)]);
      libc.sendto(socket.fd, packet, packet.length, 0, everybody, everybody.length);
    }
  } finally {
    socket.close();
  }
}

/**
 * Makes the machines on a link learn this host's new IPv6 address, by an unsolicited neighbour advertisement (RFC 4861,
 * section 7.2.6). If another machine had the address before, their neighbour entries would lead there for up to a minute.
 */
import { type Ip, ipToBytes, toIp } from '../../lib/net/ip.ts';
import { type Mac, macToBytes } from '../../lib/net/mac.ts';
import { ADDRESS_FAMILY, Socket, socketAddress } from '../syscalls/socket.ts';

const IPPROTO_ICMPV6 = 58;
const SOL_IPV6 = 41;
const IPV6_MULTICAST_HOPS = 18;
const IPV6_MULTICAST_LOOP = 19;
/** The hop limit of the advertisement. Receivers discard neighbour discovery messages with any other. */
const HOP_LIMIT = 255;
const ALL_NODES = toIp('ff02::1');

const NEIGHBOUR_ADVERTISEMENT = 136;
/** The flags: this host forwards packets, and the receiver is to replace the MAC that it knows. */
const ROUTER = 0x80;
const OVERRIDE = 0x20;
/** The type of the option, and its length in units of eight bytes. */
const TARGET_MAC_OPTION = [2, 1];

/** Sends one advertisement. If the kernel refuses, nothing is sent, and the neighbours' entries expire as usual. */
export function advertiseAddress(address: Ip, mac: Mac, interfaceIndex: number): void {
  const socket = Socket.open(ADDRESS_FAMILY[6], IPPROTO_ICMPV6);
  if (socket === null) return;
  // The kernel fills in the checksum.
  const header = [NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, ROUTER | OVERRIDE, 0, 0, 0];
  const message = Uint8Array.of(...header, ...ipToBytes(address), ...TARGET_MAC_OPTION, ...macToBytes(mac));
  const isSetUp =
    socket.setOption(SOL_IPV6, IPV6_MULTICAST_HOPS, HOP_LIMIT) &&
    socket.setOption(SOL_IPV6, IPV6_MULTICAST_LOOP, 0) &&
    socket.bind(socketAddress(address));
  if (isSetUp) socket.sendTo(ALL_NODES, message, interfaceIndex);
  socket.close();
}

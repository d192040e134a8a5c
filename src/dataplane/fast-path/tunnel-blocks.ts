/** What the parts of the programs that handle VXLAN's outer headers share. Pure. */
import { IP_PROTOCOL } from '../../linux/netlink/conntrack/conntrack.ts';
import { type Address, type Code, jumpIf, setToMapValue } from '../../linux/syscalls/ebpf-assembler.ts';
import { FRAME, flow, IP_HEADER_AT, lookUp, received, type Variant, when, workspace } from './blocks.ts';
import { requirePlainIp } from './forward-steps.ts';
import { SETTINGS } from './layout.ts';

/** The offsets of header fields in an Ethernet frame with UDP over IPv4. */
export const FIELD = {
  ...FRAME[4],
  tos: IP_HEADER_AT + 1,
  ipLength: IP_HEADER_AT + 2,
  destinationPort: FRAME[4].ports + 2,
  udpLength: FRAME[4].ports + 4,
  udpChecksum: FRAME[4].ports + 6,
  vxlan: FRAME[4].ports + 8,
} as const;
/** Packets with these bits are left to the VXLAN device, which carries marks of congestion from header to header. */
export const ECN_BITS = 0x03;
/** The arguments of `skb_adjust_room` (BPF_ADJ_ROOM_MAC, BPF_F_ADJ_ROOM_*). */
export const ROOM = {
  afterMacs: 1,
  keepSegmentSize: 1 << 0,
  addIpv4: 1 << 1,
  addUdp: 1 << 4,
  addEthernet: 1 << 6,
  removeUdp: 1 << 10,
  ethernetLengthShift: 56,
} as const;

export const outer = (offset = 0): Address => workspace('outer', offset);

/** Passes all but whole packets to the tunnel's port that have no IP options or ECN. */
export function requireVxlan(variant: Variant, header: (offset: number) => Address): Code {
  return [
    when(header(FIELD.protocol), 'u8', '!=', IP_PROTOCOL.udp, 'pass'),
    setToMapValue('r3', variant.maps.settings),
    when(header(FIELD.destinationPort), 'u16', '!=', ['r3', SETTINGS.tunnelPort], 'pass'),
    requirePlainIp(variant, header),
    when(header(FIELD.tos), 'u8', '&', ECN_BITS, 'pass'),
  ];
}

/** Jumps unless the interface with this index is the VXLAN device, and the programs may do its work. */
export function requireTunnel({ maps }: Variant, index: Address, otherwise: string): Code {
  return [
    setToMapValue('r3', maps.settings),
    when(index, 'u32', '!=', ['r3', SETTINGS.tunnelIndex], otherwise),
  ];
}

/** Jumps unless the outbound flow is TCP, and may be wrapped. */
export function requireTunnelledTcp(variant: Variant, otherwise: string): Code {
  return [
    requireTunnel(variant, flow('interfaceIndex'), otherwise),
    when(received(FIELD.protocol), 'u8', '!=', IP_PROTOCOL.tcp, otherwise),
  ];
}

/** Sets r0 to the record of the member with this address, or jumps if it is no member's. */
export function findPeer({ maps }: Variant, ip: Address, otherwise: string): Code {
  return [lookUp(maps.peers, ip), jumpIf('r0', '==', 0, otherwise)];
}

/** Builds IP packets of both families byte by byte, including those that no socket would send. Pure. */
import { internetChecksum } from '../../../src/lib/net/checksum.ts';
import { type Ip, ipToBytes } from '../../../src/lib/net/ip.ts';

export const PROTOCOL = { icmp: 1, tcp: 6, udp: 17, fragment: 44, icmpv6: 58, experiment: 253 } as const;
export const TCP_FLAG = { fin: 1, syn: 2, rst: 4, psh: 8, ack: 16, urg: 32, ece: 64, cwr: 128 } as const;
const [DONT_FRAGMENT, MORE_FRAGMENTS] = [0x4000, 0x2000];
const ID = 0x1234;

export interface IpHeader {
  readonly from: Ip;
  readonly to: Ip;
  /** The TTL or hop limit. */
  readonly ttl?: number;
  /** The type of service or traffic class, with the ECN bits. */
  readonly tos?: number;
  readonly flowLabel?: number;
  readonly mayFragment?: boolean;
  /** Adds IPv4's option "record route", or an IPv6 header with hop-by-hop options. */
  readonly hasOptions?: boolean;
}

export interface Segment {
  readonly ports: readonly [from: number, to: number];
  readonly sequence: number;
  readonly acknowledged: number;
  readonly flags: number;
  /** The bytes of the options, a multiple of four. */
  readonly options?: readonly number[];
}

export function isIpv6(packet: Buffer): boolean {
  return packet.readUInt8(0) >> 4 === 6;
}

/** The protocol that follows the fixed header. */
export function protocolOf(packet: Buffer): number {
  return packet.readUInt8(isIpv6(packet) ? 6 : 9);
}

export function ipPacket(header: IpHeader, protocol: number, payload: Uint8Array): Buffer {
  return header.from.includes(':')
    ? ipv6Packet(header, protocol, payload)
    : ipv4Packet(header, protocol, payload, header.mayFragment ? 0 : DONT_FRAGMENT);
}

function ipv4Packet(header: IpHeader, protocol: number, payload: Uint8Array, fragment: number): Buffer {
  const { tos = 0, ttl = 64 } = header;
  const options = header.hasOptions ? [7, 11, 4, ...new Uint8Array(9)] : [];
  const length = 20 + options.length;
  const bytes = Buffer.from([
    ...[0x40 | (length / 4), tos, ...u16(length + payload.length), ...u16(ID), ...u16(fragment)],
    ...[ttl, protocol, 0, 0, ...addresses(header), ...options],
  ]);
  bytes.writeUInt16BE(internetChecksum(bytes), 10);
  return Buffer.concat([bytes, payload]);
}

function ipv6Packet(header: IpHeader, protocol: number, payload: Uint8Array): Buffer {
  const { tos = 0, ttl = 64, flowLabel = 0, hasOptions } = header;
  const options = hasOptions ? [protocol, 0, 1, 4, 0, 0, 0, 0] : [];
  const bytes = Buffer.from([
    ...[...u32((6 << 28) | (tos << 20) | flowLabel), ...u16(options.length + payload.length)],
    ...[hasOptions ? 0 : protocol, ttl, ...addresses(header), ...options],
  ]);
  return Buffer.concat([bytes, payload]);
}

export function tcpPacket(header: IpHeader, segment: Segment, data: Uint8Array): Buffer {
  const { ports, sequence, acknowledged, flags, options = [] } = segment;
  const offset = (5 + options.length / 4) << 4;
  const fields = [
    ...ports.flatMap(u16),
    ...u32(sequence),
    ...u32(acknowledged),
    offset,
    flags,
    ...u16(0xffff),
  ];
  return withChecksum(header, PROTOCOL.tcp, [...fields, 0, 0, 0, 0, ...options], 16, data);
}

export function udpPacket(header: IpHeader, ports: Segment['ports'], data: Uint8Array): Buffer {
  return withChecksum(header, PROTOCOL.udp, [...ports.flatMap(u16), ...u16(8 + data.length), 0, 0], 6, data);
}

/** The ICMP error that `header.from` returns for the packet `cause`. */
export function icmpError(header: IpHeader, kind: 'unreachable' | 'too-big', cause: Buffer): Buffer {
  const mtu = u32(kind === 'too-big' ? 1300 : 0);
  const quote = cause.subarray(0, 80);
  if (isIpv6(cause))
    return withChecksum(
      header,
      PROTOCOL.icmpv6,
      [...(kind === 'too-big' ? [2, 0] : [1, 4]), 0, 0, ...mtu],
      2,
      quote,
    );
  const message = Buffer.from([3, kind === 'too-big' ? 4 : 3, 0, 0, ...mtu, ...quote]);
  message.writeUInt16BE(internetChecksum(message), 2);
  return ipPacket(header, PROTOCOL.icmp, message);
}

/** Splits a packet without options in two, after `offset` bytes of its payload. The offset is a multiple of eight. */
export function fragments(header: IpHeader, packet: Buffer, offset: number): readonly Buffer[] {
  const payload = packet.subarray(isIpv6(packet) ? 40 : 20);
  const protocol = protocolOf(packet);
  const piece = (start: number, end: number): Buffer => {
    const [bytes, hasMore] = [payload.subarray(start, end), Number(end < payload.length)];
    if (!isIpv6(packet)) return ipv4Packet(header, protocol, bytes, hasMore * MORE_FRAGMENTS + start / 8);
    const extension = Buffer.from([protocol, 0, ...u16(start | hasMore), ...u32(ID)]);
    return ipv6Packet(header, PROTOCOL.fragment, Buffer.concat([extension, bytes]));
  };
  return [piece(0, offset), piece(offset, payload.length)];
}

/** Wraps a packet in the default VNI and port, as a frame between these MAC addresses. */
export function vxlanPacket(
  header: IpHeader,
  macs: readonly [from: Buffer, to: Buffer],
  inner: Buffer,
): Buffer {
  const frame = [macs[1], macs[0], Buffer.from(u16(etherType(inner))), inner];
  return udpPacket(header, [40_000, 8472], Buffer.concat([Buffer.from([8, 0, 0, 0, 0, 0, 1, 0]), ...frame]));
}

export function etherType(packet: Buffer): number {
  return isIpv6(packet) ? 0x86dd : 0x0800;
}

/** A packet whose transport header has, at `offset`, a checksum that covers the addresses. */
function withChecksum(
  header: IpHeader,
  protocol: number,
  fields: readonly number[],
  offset: number,
  data: Uint8Array,
): Buffer {
  const payload = Buffer.concat([Buffer.from(fields), data]);
  const pseudoHeader = Buffer.from([...addresses(header), 0, protocol, ...u16(payload.length)]);
  payload.writeUInt16BE(internetChecksum(pseudoHeader, payload) || 0xffff, offset);
  return ipPacket(header, protocol, payload);
}

function addresses({ from, to }: IpHeader): readonly number[] {
  return [...ipToBytes(from), ...ipToBytes(to)];
}

function u16(value: number): readonly number[] {
  return [(value >>> 8) & 255, value & 255];
}

function u32(value: number): readonly number[] {
  return [...u16(value >>> 16), ...u16(value)];
}

/**
 * The records that the fast path's eBPF programs and the agent share, as offsets in bytes, and their limits. MAC addresses
 * start two bytes into a word, as they do in front of an aligned IP header, so that they can be copied in large pieces. Pure.
 */
import { type Family, ipBits, ipFromBytes } from '../../lib/net/ip.ts';
import type { Tuple } from '../../linux/netlink/conntrack/conntrack.ts';

/** `outbound` is from a container of this host to another host. */
export type Direction = 'outbound' | 'inbound';
export const DIRECTIONS: readonly Direction[] = ['outbound', 'inbound'];

/** How long the firewall's verdict on one packet holds for the packets that follow it. */
export const VERDICT_MS = 500;
/**
 * How long the ingress program's note about a packet stays valid for the egress program. The programs' clock
 * advances in steps of up to 10 ms.
 */
export const NOTE_MS = 20;
export const NS_PER_MS = 1_000_000;
/**
 * The number of bits in an index into the table of notes, which has 256 slots for each processor. The kernel takes up
 * to 64 packets from a NIC at once.
 */
export const NOTE_INDEX_BITS = 8;
/** The interval at which the conntrack entries of idle connections are repaired (conntrack-upkeep.ts). */
export const ROUND_MS = 5_000;
/**
 * How many TCP packets after the SYNs are not cached, so that a connection with a single request costs
 * little.
 */
export const PACKETS_BEFORE_RECORD = 5;
/** The most flow records; a connection has two. A further record replaces the least recently used. */
export const FLOWS_MAX = 65_536;
/** The most interfaces that get programs. */
export const INTERFACES_MAX = 4_096;
/** The number of entries in `newConnections`, a power of two. */
export const NEW_CONNECTION_COUNTERS = 16_384;

/**
 * The key of a flow, which is one direction of a connection as its packets arrive, before NAT. `local` is the
 * container of this host. Ports are in network byte order, and `direction` is an index into DIRECTIONS.
 */
export const KEY = {
  localIp: 0,
  remoteIp: 16,
  localPort: 32,
  remotePort: 34,
  protocol: 36,
  family: 37,
  direction: 38,
  bytes: 40,
} as const;

/** How a packet arrived, and under which generation of rules and routes. */
export const INGRESS = {
  dscp: 0,
  macs: 2,
  ttl: 14,
  generation: 16,
  interfaceIndex: 20,
  ports: 24,
  bytes: 28,
} as const;

/** The size of a packet: of its frame, or of each segment if it is yet to be segmented (GSO). The other field is 0. */
export const SIZE = { frame: 0, segment: 4, bytes: 8 } as const;

/** The record of what the ordinary path did with the packets of a flow. */
export const FLOW = {
  ingress: 0,
  /** The remote address after NAT; IPv4 only. */
  translatedIp: 28,
  /**
   * The largest frame and segment sizes (a SIZE) that were sent unfragmented. They are used in place of the path MTU.
   */
  largest: 32,
  /** When the verdict expires, in nanoseconds of the monotonic clock; 0 while the flow is not admitted. */
  expiresAt: 40,
  interfaceIndex: 48,
  priority: 52,
  /** Whether the last packet that needed a new verdict has passed all rules. */
  hasPassed: 56,
  /** Whether a packet has taken the fast path, and so bypassed conntrack. */
  hasBypassed: 57,
  macs: 58,
  /** Whether the last packet was a TCP reset. */
  isReset: 70,
  /** The round of conntrack upkeep (see ROUND_MS) in which the flow was last accepted or reset. */
  round: 72,
  bytes: 80,
} as const;

/** An address prefix, cut to its first eight bytes. */
export const RANGE = { base: 0, mask: 8, bytes: 16 } as const;
/** The number of container address ranges in each family: one for the shared network, one for the named networks. */
export const RANGES = 2;

/**
 * The offsets of the settings that the agent writes for the programs. The field `zero` stays 0, so that a program can
 * pass the settings' address as the lookup key of an array with one entry.
 */
export const SETTINGS = {
  zero: 0,
  generation: 4,
  round: 8,
  ranges: { 4: 16, 6: 16 + RANGES * RANGE.bytes },
  bytes: 16 + 2 * RANGES * RANGE.bytes,
} as const;

/**
 * The programs' variables, one copy for each processor. They are not on the stack, because the ingress program leaves a
 * note there for the egress program, and because without CAP_PERFMON the kernel slows down writes to the stack.
 */
export const WORKSPACE = {
  fastPackets: 0,
  ordinaryPackets: 8,
  /**
   * The id of the program that passed the last packet on to the ordinary path; 0 if that packet was not between
   * containers.
   */
  passedBy: 16,
  /**
   * Whether an outbound packet has left a note to learn from: the key, the ingress fields, the size and the received
   * headers.
   */
  hasNote: 17,
  /** Whether the noted packet has left by an uplink, and no packet has arrived since. */
  hasLeft: 18,
  /** The key for a lookup in an array. */
  index: 20,
  key: 24,
  ingress: 64,
  size: 96,
  /** The TCP header's length and flags. */
  tcp: 104,
  /** The headers at ingress and at egress, up to 62 bytes each, placed so that the IP header is aligned. */
  received: 106,
  sent: 170,
  /** The key of the connection's other direction. */
  reverseKey: 232,
  /** A `struct bpf_xfrm_state`, which is never read. */
  ipsecState: 272,
  /** A FLOW of zeros, which is never written. New records start as a copy of it. */
  emptyFlow: 304,
  bytes: 304 + FLOW.bytes,
} as const;

/** The value of `passedBy` after a packet has taken the fast path. */
export const REDIRECTED = 0xff;

/** A saved note (batch-notes.ts). Its content is the workspace from `key` to the end of `received`. */
export const NOTE = { expiresAt: 0, isVoid: 8, content: 16, bytes: 160 } as const;

/** The file descriptors of the maps. */
export interface Maps {
  readonly settings: number;
  readonly workspace: number;
  /** The table of NOTE records, one table for each processor. */
  readonly notes: number;
  /** KEY to FLOW, written by the programs. */
  readonly flows: number;
  /** For the index of each interface with programs, the index that routing sees: a container's bridge, or an uplink's own. */
  readonly interfaces: number;
  /** Counts the first packets of TCP connections, by a hash of their ports. */
  readonly newConnections: number;
  /** The programs that the entry programs call. */
  readonly programs: number;
}

/** The tuple by which conntrack knows the flow with this key. */
export function tupleOf(key: Buffer): Tuple {
  const family: Family = key.readUInt8(KEY.family) === 4 ? 4 : 6;
  const ipAt = (offset: number) => ipFromBytes(key, offset, offset + ipBits(family) / 8);
  const local = { ip: ipAt(KEY.localIp), port: key.readUInt16BE(KEY.localPort) };
  const remote = { ip: ipAt(KEY.remoteIp), port: key.readUInt16BE(KEY.remotePort) };
  const isOutbound = DIRECTIONS[key.readUInt8(KEY.direction)] === 'outbound';
  const from = isOutbound ? local : remote;
  const to = isOutbound ? remote : local;
  return {
    protocol: key.readUInt8(KEY.protocol),
    src: from.ip,
    dst: to.ip,
    srcPort: from.port,
    dstPort: to.port,
  };
}

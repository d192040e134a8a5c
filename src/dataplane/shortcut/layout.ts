/** The records that the shortcut's programs and the agent share, as offsets in bytes, and their limits. Pure. */
import { WORKSPACE } from '../fast-path/layout.ts';

/** How long the programs forward after a proof has begun. Their clock lags by up to 10 ms, which makes half a second. */
export const LEASE_MS = 490;
/** The most open connections. Further ones take the ordinary path. Handing this many to conntrack takes about 100 ms. */
export const CONNECTIONS_MAX = 3_000;
/** The most ended connections that are remembered. A further one replaces the least recently used. */
export const ENDED_MAX = 16_384;
/** How long the late packets of an ended connection are forwarded, which is conntrack's time for TIME_WAIT. */
export const ENDED_MS = 120_000;
/** The most local addresses, and the most subnets and slices of peers. The others take the ordinary path. */
export const LOCALS_MAX = 4_096;
export const PEERS_MAX = 16_384;
/** The most replicas of services. With more, named networks do not get the shortcut. */
export const REPLICAS_MAX = 16_384;
/** The most pairs of an interface and a MAC for one peer. Packets from any further pair take the ordinary path. */
export const SOURCES_MAX = 4;

/** The field `zero` is the key of the workspace, as in the fast path. Times are nanoseconds of the monotonic clock. */
export const SETTINGS = { zero: 0, isOpening: 4, leaseEnd: 8, bytes: 16 } as const;

/** What the programs tell the agent: that a connection has left the shortcut, and when they last forwarded a packet. */
export const SIGNALS = { hasLeft: 0, forwardedAt: 8, bytes: 16 } as const;

/**
 * An address of a local container, which is also the key. The programs write from `learned` on. `macs` is the start of a
 * frame for the container: its own MAC, as its last frame had it, and the bridge's.
 */
export const LOCAL = {
  address: 0,
  port: 4,
  rangeMask: 8,
  sliceMask: 12,
  mtu: 16,
  acceptsConnections: 20,
  bridgeMac: 24,
  learned: 32,
  hasMacs: 32,
  macs: 34,
  bytes: 48,
} as const;

/** An interface and a MAC that a peer's packets may come from. */
export const SOURCE = { interfaceIndex: 0, mac: 4, isAnyMac: 10, bytes: 12 } as const;

/**
 * A peer's subnet or slice, whose base address is also the key. `mss` is 0 without a clamp. The programs write from `learned` on.
 */
export const PEER = {
  address: 0,
  interfaceIndex: 4,
  gateway: 8,
  mtu: 12,
  mss: 16,
  sources: 24,
  learned: 24 + SOURCES_MAX * SOURCE.bytes,
  sentAt: 24 + SOURCES_MAX * SOURCE.bytes,
  bytes: 32 + SOURCES_MAX * SOURCE.bytes,
} as const;

/** The key of a connection, for both directions. Ports are in network byte order. */
export const KEY = { localIp: 0, remoteIp: 4, localPort: 8, remotePort: 10, bytes: 12 } as const;

/** `ordinary` stands for a SYN that has taken the ordinary path, so that its repetitions do too. */
export const STATE = { synSent: 0, open: 1, refused: 2, closed: 3, ordinary: 4 } as const;

/**
 * A connection. `fins` has a byte for each direction. `hasLeft` is set once a packet has taken the ordinary path; all
 * later ones do too, because conntrack has seen the connection.
 */
export const RECORD = {
  seenAt: 0,
  sequence: 8,
  fins: 12,
  state: 14,
  isInbound: 15,
  hasLeft: 16,
  bytes: 24,
} as const;

const SCRATCH_AT = WORKSPACE.bytes;
/** The programs' variables, which follow those of the steps that they share with the fast path. */
export const SCRATCH = {
  now: SCRATCH_AT,
  record: SCRATCH_AT + 8,
  key: SCRATCH_AT + 32,
  /** A TCP header with its first option. */
  tcp: SCRATCH_AT + 44,
  /** The base address of the remote end's subnet or slice. */
  slice: SCRATCH_AT + 68,
  trust: SCRATCH_AT + 72,
  /** The interface by which the packet leaves, and a `struct bpf_redir_neigh`. */
  exit: SCRATCH_AT + 76,
  nextHop: SCRATCH_AT + 80,
  mss: SCRATCH_AT + 100,
  bytes: SCRATCH_AT + 104,
} as const;

/** The file descriptors of the maps. */
export interface Maps {
  readonly settings: number;
  readonly workspace: number;
  readonly signals: number;
  readonly locals: number;
  readonly peers: number;
  /** The addresses to which a service address may be translated. */
  readonly replicas: number;
  /** KEY to RECORD, for the open connections and for the ended ones. */
  readonly open: number;
  readonly ended: number;
}

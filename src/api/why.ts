/**
 * The data of `tsflannel why`: which host holds an address, how this host and the holder treat a packet to it, and the
 * conclusion. Each type is derived from the parser that reads it. Another host's reply is untrusted until
 * `hostView` has checked it.
 */

import { type Ip, toIp } from '../lib/net/ip.ts';
import {
  array,
  boolean,
  cidr,
  either,
  integer,
  ip,
  list,
  looseObject,
  nullable,
  number,
  oneOf,
  openObject,
  optional,
  type Parser,
  string,
  text,
} from '../lib/text/strict-json.ts';
import { SEARCH_FAULT_CAUSES } from './problems/search-fault.ts';
import { nodeRefFields, PATH_STATES, pathStatus, wireguardStatus } from './status.ts';

/** The packets that a host is to trace. One address is in its own subnet, the other elsewhere in the container network. */
export interface PacketQuery {
  readonly src: Ip;
  readonly dst: Ip;
  /** Whether the other host's packets arrive through the tunnel. */
  readonly isTunnelled: boolean;
  /** The TCP port at `dst`; left out for a ping. */
  readonly port?: number;
  /** The address at which another agent sees the host. The host reports whether one of its interfaces has that address. */
  readonly seenAt?: Ip;
}

export const tcpPort = integer(1, 65_535);

export const LISTENERS_MAX = 16;
/** Names of hosts, containers and interfaces: any text without control characters, which a terminal would obey. */
const name = text(/^\P{Cc}{0,255}$/u);

const listener = openObject({
  address: ip,
  port: tcpPort,
  /** The sidecar that has this socket in the container's former network namespace, where nothing reaches it. */
  stranded: optional(name),
});
/**
 * The TCP sockets on which a container listens. Sockets on loopback, and those of stranded sidecars, are listed only for an
 * examined port.
 */
export const listeners = list(listener, LISTENERS_MAX);
export type Listeners = ReturnType<typeof listeners>;

/** A bridge that is down, or lacks its gateway address in one or both families. */
const bridgeFault = openObject({
  bridge: text(/^\P{Cc}{1,15}$/u),
  missing: list(openObject({ ip, prefixLength: integer(0, 128) }), 2),
  isDown: boolean,
});
export type BridgeFault = ReturnType<typeof bridgeFault>;

/** What keeps a container's replies from another host. */
const replyFault = openObject({
  container: name,
  /**
   * `elsewhere`: they leave by a network or device that does not lead there. `strict-host`, `strict-container`: an rp_filter
   * objects to their route. `lost`: there is no route. `custom`: the container has routing of its own, which may work.
   */
  kind: oneOf('elsewhere', 'strict-host', 'strict-container', 'lost', 'custom'),
  /** The network or device by which they leave. */
  through: optional(name),
});
export type ReplyFault = ReturnType<typeof replyFault>;

/** The placeholder for `ip` in a request for a name that only the sender's host can resolve. */
export const NO_ADDRESS: Ip = toIp('0.0.0.0');

/** The request. */
export const whyFields = {
  ip,
  from: nullable(ip),
  port: optional(tcpPort),
  /** A name to examine. The address that the sender gets for it replaces `ip`. */
  name: optional(text(/^[\w.-]{1,253}$/)),
  /** The short id of the sender. `from` cannot tell apart containers that share a network namespace. */
  client: optional(text(/^[\w.-]{1,64}$/)),
  /** A UDP port, in place of `port`. The restrictions are evaluated for it, and a ping is sent. */
  udpPort: optional(tcpPort),
};

const ASCII_CHARS_MAX = 400;
const ascii = text(new RegExp(`^[\\x20-\\x7e]{0,${ASCII_CHARS_MAX}}$`));
const mtu = integer(0, 2 ** 31 - 1);
const link = openObject({ name, up: boolean, mtu });

const rpFilter = oneOf('off', 'strict', 'loose');
export type RpFilter = ReturnType<typeof rpFilter>;

/**
 * What the firewall rules of a host do to a packet. `unsure`: a rule that cannot be interpreted may drop it. `unknown`:
 * the rules could not be read.
 */
export interface Evaluation {
  readonly verdict: 'pass' | 'drop' | 'unsure' | 'unknown';
  /** The rule that drops the packet, or may drop it. */
  readonly rule: string | null;
}

const ruling: Parser<Evaluation> = openObject({
  verdict: oneOf('pass', 'drop', 'unsure', 'unknown'),
  rule: nullable(ascii),
});

/** Shortens the text of a firewall rule and makes it ASCII, so that `hostView` accepts it. */
export function sendable({ verdict, rule }: Evaluation): Evaluation {
  return { verdict, rule: rule?.replace(/[^\x20-\x7e]/g, '?').slice(0, ASCII_CHARS_MAX) ?? null };
}

const route = openObject({
  dst: cidr,
  type: oneOf('unicast', 'local', 'unreachable', 'other'),
  iface: nullable(name),
  gateway: nullable(ip),
  ours: boolean,
  mtu: nullable(mtu),
});

/** How a host forwards a packet between one of its containers and another host. */
const packetTrace = openObject({
  /** The interface by which the packet comes in; null if there is none. */
  iface: nullable(name),
  /** Whether forwarding is on for that interface. */
  forwards: nullable(boolean),
  /** The rp_filter that is in effect for that interface. */
  rpFilter: nullable(rpFilter),
  route: nullable(route),
  /** The errno with which the kernel refuses to forward the packet; null if it forwards it. */
  refused: nullable(ascii),
  neighbour: nullable(oneOf('answers', 'stale', 'fixed', 'failed', 'none')),
  neighbourMac: nullable(ascii),
  /** The host to which the tunnel sends the packet; null without a tunnel. */
  behind: nullable(ip),
  ruling,
});
export type PacketTrace = ReturnType<typeof packetTrace>;

/** How one host routes and filters packets between the two addresses that `tsflannel why` examines. */
export const hostView = openObject({
  host: name,
  uplink: nullable(link),
  /** The bridge with an address of the lease, to which containers are connected; null if there is none. */
  bridge: nullable(link),
  /** Set if the runtime's bridge for the examined address is broken. */
  bridgeFault: optional(bridgeFault),
  forwarding: nullable(boolean),
  /** The rp_filter that is in effect for the uplink. */
  rpFilter: nullable(rpFilter),
  /** `out` is a packet from the host's container to the other host, `in` a packet in the opposite direction. */
  out: packetTrace,
  in: packetTrace,
  /** What the firewall does to the tunnel's outer packets; null if the tunnel is not used. */
  tunnel: nullable(ruling),
  /** Whether that verdict is about incoming or outgoing packets. */
  tunnelDirection: optional(oneOf('in', 'out')),
  /** True if this host has a working tunnel to some host behind NAT whose public IP is not the examined peer's. */
  isReachedThroughNat: optional(boolean),
  /** True if the host sends and receives agent probes on the path, so that it replies even if it drops pings. */
  hasAgentProbes: optional(boolean),
  /** The rule that drops the host's own replies to pings of the examined address; left out if there is none. */
  replyRule: optional(ascii),
  /** How full the conntrack table is; left out if that is unknown. */
  conntrack: optional(openObject({ entries: integer(0, 2 ** 32), limit: integer(1, 2 ** 32) })),
  /** The TCP port for which the firewall was evaluated; left out for a ping. */
  port: optional(tcpPort),
  /** The listening sockets of the container at the examined address and port; left out if they are unknown. */
  listeners: optional(listeners),
  /** Set if the container at the examined address may not be able to reply to the host that asks. */
  replyFault: optional(replyFault),
  /** Set if the examined address has changed hands, and is still closed to the host that asks. */
  isClosed: optional(boolean),
  /** The running container at the examined address, if the address is bound to a bridge port that no longer exists. */
  withoutPort: optional(ascii),
  /** Which interface of the host has the address `seenAt` of the query. */
  seenOn: optional(oneOf('uplink', 'other-interface', 'none')),
  /**
   * Whether the examined address in this host's subnet is in use. `present`: something has the address, but does not
   * answer a ping from its own host. `host`: it is the bridge's address, or the first address of the subnet.
   */
  presence: oneOf('answers', 'present', 'absent', 'host', 'unknown'),
});
export type HostView = ReturnType<typeof hostView>;

const leaseFields = { subnet: cidr, state: oneOf('active', 'absent', 'draining') };
const OWNERS = [
  looseObject({ kind: oneOf('outside'), networks: array(cidr), allowedBy: optional(cidr) }),
  looseObject({ kind: oneOf('none'), reservedFor: nullable(string) }),
  looseObject({ kind: oneOf('own'), ...leaseFields }),
  looseObject({
    kind: oneOf('peer'),
    ...nodeRefFields,
    ...leaseFields,
    publicIp: nullable(ip),
    /** True if `publicIp` is that of a NAT router; left out otherwise. */
    behindNat: optional(boolean),
    reserved: boolean,
  }),
];
/** The host whose lease contains the address, if any. */
export type Owner = ReturnType<(typeof OWNERS)[number]>;

/** The paths to the host that holds the address, as `status` shows them. */
const pathsToPeer = looseObject({
  path: oneOf(...PATH_STATES),
  reason: nullable(string),
  mtu: nullable(number),
  direct: nullable(pathStatus),
  vxlan: nullable(pathStatus),
  wireguard: optional(wireguardStatus),
});
export type PathsToPeer = ReturnType<typeof pathsToPeer>;

const PEER_ANSWERS = [
  looseObject({ kind: oneOf('view'), view: hostView }),
  // `silent`: no response. `apart`: both hosts are learners, and no voter forwarded the request. `old`: an older version,
  // which does not know the request. `busy`: the host is rate-limiting requests.
  looseObject({ kind: oneOf('silent', 'apart', 'old', 'busy') }),
];
export type PeerAnswer = ReturnType<(typeof PEER_ANSWERS)[number]>;

/** How many addresses of a name or service are examined. A host serves five such requests at once. */
export const EXAMINED_MAX = 4;
export const LOOKUP_ADDRESSES_MAX = 64;

/** What the sending container gets for a name. */
const lookup = looseObject({
  /** Which DNS server responds. `unknown`: perhaps the runtime's, for a container whose aliases the agent has not read. */
  resolver: oneOf('runtime', 'cluster', 'unknown'),
  addresses: list(ip, LOOKUP_ADDRESSES_MAX),
  /** Set if the addresses are from the sender's /etc/hosts. */
  isFromHostsFile: optional(boolean),
  /** The container to which the runtime's DNS would resolve the name, if /etc/hosts overrides that address. */
  hiddenNeighbour: optional(name),
  /** Set if the runtime's DNS knows the name, but the sender's resolv.conf bypasses that server. */
  skipsRuntime: optional(boolean),
  /** Set if the name needs the cluster's DNS, which is off on the sender's host. */
  isDnsOff: optional(boolean),
  /** Set if some C libraries give up or wait at a search domain, before they try the name itself. */
  searchFault: optional(looseObject({ domain: name, cause: oneOf(...SEARCH_FAULT_CAUSES) })),
  /** A container of the sender's project that has the name too, on a network that the runtime tries later. */
  shadowed: optional(looseObject({ container: name, network: name })),
});
export type Lookup = ReturnType<typeof lookup>;

export const whyObservations = looseObject({
  ip,
  from: nullable(ip),
  host: string,
  /** The network through which the sender reaches `ip`; null if none. Left out unless it is a known container. */
  network: optional(nullable(name)),
  /** The sending container, if the agent has tried to read its routes and resolver files. */
  client: optional(name),
  /** The UDP port for which the restrictions were evaluated. */
  udpPort: optional(tcpPort),
  lookup: optional(lookup),
  /** If `ip` fails, the other addresses of the name or service that work. */
  working: optional(list(ip, LOOKUP_ADDRESSES_MAX)),
  owner: either<Owner>(...OWNERS),
  path: nullable(pathsToPeer),
  here: nullable(hostView),
  /** What the other host answered; null if no other host is involved. */
  there: nullable(either<PeerAnswer>(...PEER_ANSWERS)),
  /** The result of a ping from the base address of this host's lease; null if none was sent, or if it says nothing about the sender. */
  ping: nullable(looseObject({ answered: boolean, rttMs: nullable(number) })),
  /** The result of a TCP connection from this host; left out unless a port was given. */
  port: optional(looseObject({ number: tcpPort, state: oneOf('open', 'closed', 'filtered') })),
});
export type WhyObservations = ReturnType<typeof whyObservations>;

export const conclusion = looseObject({
  kind: oneOf('works', 'cause', 'unknown'),
  /** A stable code for scripts, in kebab-case. */
  code: string,
  text: string,
  /** What the user should do; empty if nothing has to be done. */
  fix: string,
});
export type Conclusion = ReturnType<typeof conclusion>;
